//! Grows a running cluster from one server to three. Each step starts from what the provisioner and `cluster.toml` say,
//! so a second run continues an interrupted one.

mod fast_failover;

use super::add_machine::DISCOVERY_RISK;
use super::apply_file::apply_file;
use super::discovery_window::DISCOVERY_WINDOW;
use super::first_install::{admit_key, order_install};
use super::machine_table::add_own_machines;
use super::machine_table::review::review_table;
use super::older_file::offer_update;
use super::progress::{self, AWAY, status_unless_away};
use crate::api::apply::Overwrite;
use crate::api::apply::{Compare, When};
use crate::api::routes;
use crate::api::status::{ClusterStatus, MachinePart, MachineState};
use crate::cli::clients::provisioner::Client;
use crate::cli::clock::pause;
use crate::cli::options::{Common, Output, PlanOptions};
use crate::cli::terminal::ask::{has_terminal, question};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::hardware::describe_discovered;
use crate::cli::terminal::interrupt::explain_on_interrupt;
use crate::cli::terminal::print;
use crate::cluster::growth::GROWTH_WARNING;
use crate::cluster::reasons::Refusal;
use crate::config::checked::Config;
use crate::machines::proposal::table::MachineTable;
use crate::{config, doctor};
use muster_protocol::condition::ConditionCode;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::keys::Fingerprint;
use muster_protocol::status::State;
use std::ops::ControlFlow::{Break, Continue};
use std::path::Path;

const NEW_SERVERS: usize = 2;
const IN_SCRIPTS: &str =
    "write topology = \"ha\" and both new servers into cluster.toml, and run muster apply";

/// Returns when all declared servers are ready voters of etcd.
pub(crate) fn grow_cluster(common: &Common, timeout_s: u64) -> Result<(), Failure> {
    let client = &mut Client::new(common)?;
    let status = client.get(routes::STATUS)?;
    if !status.cluster.is_up() {
        return Err(Code::Failed.because("the cluster is not created yet\nhint: muster up"));
    }
    if status.runs_with_one_server() {
        offer_update(common, false)?;
        let file = config::find(common.config.as_deref())?;
        let config = config::load(&file)?;
        match config.servers().count() {
            1 => add_discovered_servers(common, client, &file, config)?,
            2 => return Err(Refusal::GrowthLacksThirdServer.into()),
            _ => apply_file(
                common,
                &PlanOptions { plan: false, force: false, yes: false, output: Output::Table },
                Overwrite::Never,
            )?,
        }
    }
    wait_until_servers_vote(client, timeout_s)?;
    fast_failover::offer_fast_failover(common, client)?;
    if status.cluster.vip.is_none() {
        print::note(
            "note: without a virtual IP or a load balancer, kubectl still depends on one server. \
             See \"Virtual IP for the API\" in docs/operate.md",
        );
    }
    Ok(())
}

/// Finds the machines, asks all questions, and then declares and admits them.
fn add_discovered_servers(
    common: &Common,
    client: &mut Client,
    file: &Path,
    config: Config,
) -> Result<(), Failure> {
    let edits = client.call(routes::COMPARE, &Compare { text: config.text.clone() })?.edits;
    if edits.iter().any(|edit| edit.key != "cluster.topology" && edit.when != When::Serve) {
        return Err(Code::Failed.because(
            "cluster.toml has other changes that are not applied\n\
             hint: with topology = \"single\" in it, run muster apply, then muster cluster grow",
        ));
    }
    if !has_terminal() {
        return Err(
            Code::Usage.because(format!("choosing the new servers needs a terminal\nhint: {IN_SCRIPTS}"))
        );
    }
    print::note(&format!("note: {GROWTH_WARNING}. Running pods are not affected."));
    let _interrupt = explain_on_interrupt(
        "a discovery window may still be open\nhint: muster cluster grow continues; muster discovery close closes it".into(),
    );
    let own_addresses = doctor::own_addresses(&config);
    let mut table = MachineTable::new(config, own_addresses);
    let mut shown = Vec::new();
    let accepted = loop {
        let missing = NEW_SERVERS.saturating_sub(table.rows.len()).max(1);
        let listed = wait_for_machines(client, &shown, missing)?;
        add_own_machines(client, &mut table, &listed)?;
        shown.extend(listed);
        if table.rows.len() < NEW_SERVERS {
            continue;
        }
        match review_table(common, file, client, &mut table)? {
            Some(accepted) if table.plan().adds_servers() => break accepted,
            Some(_) => {
                return Err(Code::Failed.because(
                    "the table adds no servers, so nothing was changed\nhint: muster cluster grow starts again; muster up adds workers",
                ));
            }
            None => {}
        }
    };
    accepted.apply(file, client)?;
    if client.get(routes::STATUS)?.discovery.until_unix_ms.is_some() {
        client.call(routes::CLOSE_DISCOVERY, &())?;
        print::note("The discovery window is closed.");
    }
    Ok(())
}

/// Lists at least `count` discovered machines that were not `shown` before. If too few wait, it offers a discovery window.
fn wait_for_machines(
    client: &mut Client,
    shown: &[Fingerprint],
    count: usize,
) -> Result<Vec<Fingerprint>, Failure> {
    let mut listed = Vec::new();
    let mut instruction =
        Some("Power on the new machines, and let them boot from the network (UEFI, Secure Boot off).");
    loop {
        for found in client.get(routes::DISCOVERED)? {
            if !shown.contains(&found.key) && !listed.contains(&found.key) {
                print::notes(&describe_discovered(&found));
                listed.push(found.key);
            }
        }
        if listed.len() >= count {
            return Ok(listed);
        }
        if client.get(routes::STATUS)?.discovery.until_unix_ms.is_none() {
            print::note(DISCOVERY_RISK);
            if !question("Open a discovery window for 30 minutes?", IN_SCRIPTS).yes_or_no(true)? {
                return Err(
                    Code::Usage.because(format!("too few machines wait to be added\nhint: {IN_SCRIPTS}"))
                );
            }
            client.call(routes::OPEN_DISCOVERY, &DISCOVERY_WINDOW)?;
        }
        instruction.take().into_iter().for_each(print::note);
        pause();
    }
}

fn wait_until_servers_vote(client: &mut Client, timeout_s: u64) -> Result<(), Failure> {
    let continues =
        "the provisioner continues with the new servers\nhint: muster cluster grow follows them again";
    let mut shown_lines = Vec::new();
    let mut news = String::new();
    progress::wait(timeout_s, continues, || {
        let Some(status) = status_unless_away(client)? else { return Ok(Continue(AWAY.into())) };
        let servers = Vec::from_iter(status.machines.iter().filter(|it| it.has_role(Role::Server)));
        if servers.len() <= NEW_SERVERS {
            return Err(Code::Failed
                .because("the applied cluster.toml has fewer than three servers\nhint: muster status"));
        }
        let mut lines = Vec::new();
        for server in servers.iter().filter(|server| !has_joined(&status, server)) {
            ask_open_questions(client, server)?;
            lines.push(describe_progress(server));
        }
        if lines.is_empty() {
            return Ok(Break(format!("All {} servers are ready, and vote in etcd.", servers.len())));
        }
        let changed = Vec::from_iter(lines.iter().filter(|line| !shown_lines.contains(*line)).cloned());
        if !changed.is_empty() {
            news = changed.join("\n");
        }
        shown_lines = lines;
        Ok(Continue(news.clone()))
    })
}

fn has_joined(status: &ClusterStatus, server: &MachinePart) -> bool {
    server.shown_state() == MachineState::Reported(State::Ready)
        && server.evidence.etcd.as_ref().is_some_and(|etcd| etcd.voter)
        && status.cluster.lock.as_ref() != Some(&server.name)
}

/// Asks for the key and the disk of a server that was declared by hand, or by a run that was interrupted.
fn ask_open_questions(client: &mut Client, server: &MachinePart) -> Result<(), Failure> {
    let name: NodeName = server.name.parse()?;
    let declined =
        || Code::Failed.because(format!("`{name}` keeps waiting\nhint: muster node explain {name}"));
    let newest_key =
        server.pending.iter().max_by_key(|pending| pending.last_unix_ms).map(|pending| &pending.key);
    if let Some(key) = newest_key.filter(|_| !server.is_admitted && !server.is_removed()) {
        let in_scripts = format!("muster node approve {name} {key}");
        if !admit_key(client, &name, key, &in_scripts)? {
            return Err(declined());
        }
    } else if server.state == MachineState::Reported(State::Waiting)
        && let Some(plan) =
            client.get(routes::PLAN)?.iter().find(|it| it.name == server.name && it.needs_order)
        && !order_install(client, plan)?
    {
        return Err(declined());
    }
    Ok(())
}

fn describe_progress(server: &MachinePart) -> String {
    let state = server.shown_state();
    let is_unaware = state == MachineState::Unseen || server.conditions.has(ConditionCode::NotAdmitted);
    let doing = match server.conditions.most_relevant() {
        // It was admitted a moment ago, and has not asked again yet.
        _ if is_unaware && server.is_admitted => "admitted".into(),
        Some(reason) => print::state_and_reason(&state, reason),
        None => state.to_string(),
    };
    print::clean(&format!("{}: {doing}", server.name))
}
