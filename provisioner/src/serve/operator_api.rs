//! The requests of operators. Requests and answers are JSON, refusals are problem+json (RFC 9457) with a
//! hint.

use super::answer::{Answer, OCTETS};
use crate::api::admission::{AcceptDisk, Approve, OpenWindow};
use crate::api::history::UndeclaredPart;
use crate::api::install::{Install, Installed};
use crate::api::problem::Problem;
use crate::api::recovery::NodeRequest;
use crate::boot::seen::UndeclaredMachine;
use crate::cluster::controller::Request;
use crate::context::{Now, OperatorId, Requester};
use crate::core::operator::OperatorError;
use crate::core::{Core, CoreError};
use crate::machines::{error::MachineError, images, keys, manifest::roster, registries};
use crate::status::{explain::explain, plan::plan};
use crate::store::{Read, events, rows::ARTIFACTS};
use muster_protocol::hint::Hinted;
use muster_protocol::ids::Mac;
use muster_protocol::order::Wipe;
use muster_protocol::wire;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::str::FromStr;
use std::time::UNIX_EPOCH;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OperatorRoute {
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
    ApplySystem,
    Command,
    OpenWindow,
    CloseWindow,
    Images,
    RegisterImage,
    Without,
    Abandon,
    Recovered,
    Restore,
    Unlock,
    Thaw,
    Backup,
    Registries,
    SetLogin,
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

fn refused(refusal: OperatorError) -> Answer {
    let status = match refusal {
        OperatorError::Machine(MachineError::NoSuchMachine(_) | MachineError::NoSuchKey { .. }) => 404,
        OperatorError::Machine(MachineError::WindowLength) | OperatorError::Config(_) => 422,
        OperatorError::Machine(MachineError::Store(error)) | OperatorError::Store(error) => {
            return failed(&error.into());
        }
        OperatorError::Machine(_)
        | OperatorError::Cluster(_)
        | OperatorError::OtherBase
        | OperatorError::Edits(_)
        | OperatorError::Frozen(_)
        | OperatorError::NotFrozen
        | OperatorError::NoBackups
        | OperatorError::Backup(_) => 409,
    };
    let Hinted { message, hint } = Hinted::of_error(&refusal);
    problem(status, &message, hint.as_deref())
}

/// Lets `?` end a request with the answer for its error.
impl<E: Into<OperatorError>> From<E> for Answer {
    fn from(error: E) -> Self {
        refused(error.into())
    }
}

fn json(value: &impl Serialize) -> Answer {
    match serde_json::to_vec(value) {
        Ok(body) => Answer { status: 200, content_type: "application/json", body },
        Err(_) => problem(500, "the answer cannot be written as JSON", None),
    }
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Answer> {
    serde_json::from_slice(body)
        .map_err(|error| problem(400, &format!("the body cannot be read: {error}"), None))
}

/// Parses the name or number in the path.
fn parse<T: FromStr<Err: ToString>>(segment: Option<&str>) -> Result<T, Answer> {
    T::from_str(segment.unwrap_or_default()).map_err(|error| problem(404, &error.to_string(), None))
}

pub(super) fn respond(
    core: &mut Core,
    now: Now,
    requester: &Requester,
    route: OperatorRoute,
    segment: Option<&str>,
    body: &[u8],
) -> Answer {
    let by = OperatorId { key: requester.fingerprint() };
    let file = |body| Answer { status: 200, content_type: OCTETS, body };
    let node = || read(body).map(|ask: NodeRequest| ask.name);
    let mut answer = || -> Result<Answer, Answer> {
        let (cx, sources) = (core.context(), core.sources());
        Ok(match route {
            OperatorRoute::Status => json(&sources.status(now)?),
            OperatorRoute::Plan => json(&plan(&sources, now)?),
            OperatorRoute::Explain => json(&explain(&sources, now, &parse(segment)?)?),
            OperatorRoute::Seen => {
                json(&Vec::from_iter(sources.observed.undeclared().iter().map(undeclared)))
            }
            OperatorRoute::Boots => json(&sources.observed.boot_lines()),
            OperatorRoute::Roster => file(wire::encode(&cx.store.write(|tx| roster(cx, tx))?.signed)),
            OperatorRoute::ClusterEvents => json(&events::of(&cx.store.view()?, events::CLUSTER)?),
            OperatorRoute::Approve => {
                let (name, Approve { key, replace }) = (parse(segment)?, read(body)?);
                json(&core.approve(now, by, &name, key, replace)?)
            }
            OperatorRoute::AcceptDisk => {
                let (name, AcceptDisk { machine }) = (parse(segment)?, read(body)?);
                json(&keys::accept_disk(cx, now, by, &name, machine)?)
            }
            OperatorRoute::Install => {
                let (number, wipe) = core.install(now, by, &parse(segment)?, read::<Install>(body)?.plan)?;
                let wipe = match wipe {
                    Wipe::OnlyEmpty => "empty".into(),
                    Wipe::Plan(plan) => plan.to_string(),
                };
                json(&Installed { order: number.to_string(), wipe })
            }
            OperatorRoute::Act => json(&core.act_on_node(now, by, &parse(segment)?, &read(body)?)?),
            OperatorRoute::Apply => json(&core.apply(now, by, &read(body)?)?),
            OperatorRoute::ApplySystem => json(&core.apply_system(now, by, &read(body)?)?),
            OperatorRoute::Command => json(&core.command(parse(segment)?)),
            OperatorRoute::OpenWindow => {
                json(&core.open_window(now, by, read::<OpenWindow>(body)?.minutes)?)
            }
            OperatorRoute::CloseWindow => json(&core.close_window(now, by)?),
            OperatorRoute::Images => {
                let rows = cx.store.view()?.all(ARTIFACTS, "")?;
                json(&Vec::from_iter(rows.into_iter().map(|(_, row)| row)))
            }
            OperatorRoute::RegisterImage => json(&images::register(cx, now, Some(by), &read(body)?)?),
            OperatorRoute::Without => json(&core.request(now, by, &Request::Without(&node()?))?),
            OperatorRoute::Abandon => json(&core.request(now, by, &Request::Abandon(&node()?))?),
            OperatorRoute::Recovered => json(&core.request(now, by, &Request::Recovered(&node()?))?),
            OperatorRoute::Restore => json(&core.request(now, by, &Request::Restore(&read(body)?))?),
            OperatorRoute::Unlock => json(&core.request(now, by, &Request::Unlock)?),
            OperatorRoute::Thaw => json(&core.cluster_thaw(now, by)?),
            OperatorRoute::Registries => json(&registries::registry_logins(cx, &cx.store.view()?)?),
            OperatorRoute::SetLogin => json(&registries::set_login(cx, now, requester, &read(body)?)?),
            OperatorRoute::Backup => file(core.backup(now)?),
        })
    };
    answer().unwrap_or_else(|refusal| refusal)
}

fn undeclared((mac, machine): &(Mac, UndeclaredMachine)) -> UndeclaredPart {
    let unix_ms = machine.last.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
    UndeclaredPart {
        mac: mac.to_string(),
        firmware: machine.firmware.to_string(),
        times: machine.times,
        last_unix_ms: u64::try_from(unix_ms).unwrap_or(0),
    }
}
