//! The requests of operators. Requests and answers are JSON, refusals are problem+json (RFC 9457) with a
//! hint.

use super::api::{Answer, OCTETS};
use crate::cluster::controller::Request;
use crate::core::nodes::registries::SetLogin;
use crate::core::operator::apply::Apply;
use crate::core::operator::node_action::ActOnNode;
use crate::core::operator::{OperatorError, OperatorId};
use crate::core::{Core, CoreError, Now, Requester, events};
use crate::store::rows::ArtifactRow;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::{PlanId, Wipe};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::UNIX_EPOCH;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Status,
    Plan,
    Seen,
    Boots,
    Roster,
    ClusterEvents,
    Explain,
    Approve,
    AcceptDisk,
    Install,
    Act,
    Apply,
    Command,
    OpenWindow,
    CloseWindow,
    Images,
    RegisterImage,
    Without,
    Abandon,
    Recovered,
    Unlock,
    Thaw,
    Backup,
    Registries,
    SetLogin,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Approve {
    pub key: Fingerprint,
    #[serde(default)]
    pub replace: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AcceptDisk {
    /// The key in the firmware of the machine that has the disk.
    pub machine: Fingerprint,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Install {
    #[serde(default)]
    pub plan: Option<PlanId>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Installed {
    pub order: String,
    /// `empty`, or the plan ID.
    pub wipe: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OpenWindow {
    pub minutes: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeRequest {
    pub name: NodeName,
}

/// A machine that netboots and is not declared.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct UndeclaredPart {
    pub mac: String,
    pub firmware: String,
    pub times: u64,
    pub last_unix_ms: u64,
}

/// Why a request was refused or has failed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Problem {
    pub title: String,
    #[serde(default)]
    pub status: u16,
    #[serde(default)]
    pub hint: Option<String>,
}

pub(super) fn problem(status: u16, title: &str, hint: Option<&str>) -> Answer {
    let problem = Problem { title: title.into(), status, hint: hint.map(Into::into) };
    let body = serde_json::to_vec(&problem).unwrap_or_default();
    Answer { status, content_type: "application/problem+json", body }
}

/// An internal error. The client gets a short answer, the details are in the log.
pub(super) fn failed(error: &CoreError) -> Answer {
    let chain = anyhow::Chain::new(error).map(ToString::to_string).collect::<Vec<_>>().join(": ");
    tracing::error!(error = chain, "answering a request failed");
    problem(500, "the provisioner failed to answer; its log says why", None)
}

fn json<T: Serialize>(value: &T) -> Answer {
    match serde_json::to_vec(value) {
        Ok(body) => Answer { status: 200, content_type: "application/json", body },
        Err(_) => problem(500, "the answer cannot be written as JSON", None),
    }
}

fn refused(refusal: &OperatorError) -> Answer {
    let status = match refusal {
        OperatorError::NoSuchMachine(_) | OperatorError::NoSuchKey { .. } => 404,
        OperatorError::WindowLength | OperatorError::Config(_) => 422,
        OperatorError::KeyOfAnother { .. }
        | OperatorError::Installed { .. }
        | OperatorError::KeepsItsSystem(_)
        | OperatorError::NotAdmitted(_)
        | OperatorError::NoInventory(_)
        | OperatorError::Order(_)
        | OperatorError::Cluster(_)
        | OperatorError::Refused(_)
        | OperatorError::Frozen(_)
        | OperatorError::NotFrozen
        | OperatorError::NoWindow
        | OperatorError::NoBackups => 409,
        OperatorError::Core(error) => return failed(error),
    };
    let Hinted { message, hint } = Hinted::of_error(refusal);
    problem(status, &message, hint.as_deref())
}

fn done<T: Serialize>(result: Result<T, OperatorError>) -> Answer {
    match result {
        Ok(value) => json(&value),
        Err(refusal) => refused(&refusal),
    }
}

fn told<T: Serialize>(result: Result<T, CoreError>) -> Answer {
    match result {
        Ok(value) => json(&value),
        Err(error) => failed(&error),
    }
}

/// Decodes the body, then calls `act`. If that fails, the answer says what is wrong with the body.
fn with<T: DeserializeOwned>(body: &[u8], act: impl FnOnce(T) -> Answer) -> Answer {
    match serde_json::from_slice(body) {
        Ok(value) => act(value),
        Err(error) => problem(400, &format!("the body cannot be read: {error}"), None),
    }
}

/// Parses the name in the path, then calls `act`.
fn of(segment: Option<&str>, act: impl FnOnce(&NodeName) -> Answer) -> Answer {
    match segment.unwrap_or_default().parse() {
        Ok(name) => act(&name),
        Err(error) => problem(404, &format!("{error}"), None),
    }
}

pub(super) fn respond(
    core: &mut Core,
    now: Now,
    requester: &Requester,
    route: Route,
    segment: Option<&str>,
    body: &[u8],
) -> Answer {
    let by = OperatorId { key: requester.fingerprint() };
    match route {
        Route::Status => told(core.picture(now)),
        Route::Plan => told(core.plan(now)),
        Route::Seen => json(&seen(core)),
        Route::Boots => json(&core.boot_lines()),
        Route::Roster => match core.roster_bytes() {
            Ok(body) => Answer { status: 200, content_type: OCTETS, body },
            Err(error) => failed(&error),
        },
        Route::ClusterEvents => {
            told(core.store().view().and_then(|view| events::of(&view, events::CLUSTER)).map_err(Into::into))
        }
        Route::Explain => of(segment, |name| match core.explain(now, name) {
            Ok(Some(explanation)) => json(&explanation),
            Ok(None) => refused(&OperatorError::NoSuchMachine(name.clone())),
            Err(error) => failed(&error),
        }),
        Route::Approve => of(segment, |name| {
            with(body, |ask: Approve| done(core.approve(now, by, name, ask.key, ask.replace)))
        }),
        Route::AcceptDisk => of(segment, |name| {
            with(body, |ask: AcceptDisk| done(core.accept_disk(now, by, name, ask.machine)))
        }),
        Route::Install => of(segment, |name| {
            with(body, |ask: Install| {
                done(core.install(now, by, name, ask.plan).map(|(number, wipe)| Installed {
                    order: number.to_string(),
                    wipe: match wipe {
                        Wipe::OnlyEmpty => "empty".into(),
                        Wipe::Plan(plan) => plan.to_string(),
                    },
                }))
            })
        }),
        Route::Act => {
            of(segment, |name| with(body, |ask: ActOnNode| done(core.act_on_node(now, by, name, &ask))))
        }
        Route::Apply => with(body, |ask: Apply| done(core.apply(now, by, &ask))),
        Route::Command => match segment.unwrap_or_default().parse() {
            Ok(number) => json(&core.command(number)),
            Err(error) => problem(404, &format!("{error}"), None),
        },
        Route::OpenWindow => with(body, |ask: OpenWindow| done(core.open_window(now, by, ask.minutes))),
        Route::CloseWindow => done(core.close_window(now, by)),
        Route::Images => told(core.artifacts()),
        Route::RegisterImage => with(body, |row: ArtifactRow| told(core.register(now, Some(by), &row))),
        Route::Without => {
            with(body, |ask: NodeRequest| done(core.request(now, by, &Request::Without(&ask.name))))
        }
        Route::Abandon => {
            with(body, |ask: NodeRequest| done(core.request(now, by, &Request::Abandon(&ask.name))))
        }
        Route::Recovered => {
            with(body, |ask: NodeRequest| done(core.request(now, by, &Request::Recovered(&ask.name))))
        }
        Route::Unlock => done(core.request(now, by, &Request::Unlock)),
        Route::Thaw => done(core.cluster_thaw(now, by)),
        Route::Registries => told(core.registry_logins().map_err(Into::into)),
        Route::SetLogin => with(body, |ask: SetLogin| done(core.set_login(now, requester, &ask))),
        Route::Backup => match core.backup(now) {
            Ok(body) => Answer { status: 200, content_type: OCTETS, body },
            Err(refusal) => refused(&refusal),
        },
    }
}

fn seen(core: &Core) -> Vec<UndeclaredPart> {
    let unix_ms =
        |at: std::time::SystemTime| at.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
    let part =
        |(mac, machine): (muster_protocol::ids::Mac, crate::boot::seen::UndeclaredMachine)| UndeclaredPart {
            mac: mac.to_string(),
            firmware: machine.firmware.to_string(),
            times: machine.times,
            last_unix_ms: u64::try_from(unix_ms(machine.last)).unwrap_or(0),
        };
    core.undeclared().into_iter().map(part).collect()
}
