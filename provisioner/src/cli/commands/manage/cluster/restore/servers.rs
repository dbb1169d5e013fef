//! Looks for servers that run although the provisioner does not hear them, for example behind a firewall.

use crate::api::status::{MachinePart, MachineState};
use crate::cli::clock::now_unix_ms;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::recovery::backup::find;
use anyhow::Context;
use muster_protocol::ids::Role;
use std::net::{IpAddr, Ipv4Addr};

/// Says when each server was last heard, and refuses if one of them is hidden. The provisioner itself judges those that it
/// hears.
pub(super) fn check(machines: Vec<MachinePart>) -> Result<(), Failure> {
    let servers =
        Vec::from_iter(machines.into_iter().filter(|machine| machine.role == Some(Role::Server.into())));
    let addresses: Vec<Ipv4Addr> = servers.iter().filter_map(address).collect();
    // Nodes of every release answer this question, also to an operator whose key they do not know yet.
    let answers: Vec<IpAddr> =
        find::ask(&addresses).context("cannot query the servers")?.into_keys().collect();
    for server in &servers {
        let heard = server.last_seen_unix_ms.map_or("never".into(), |at| print::ago(now_unix_ms(), at));
        print::note(&format!("server {}: {}, last heard {heard}", server.name, server.state));
    }
    let Some((name, at)) = hidden(&servers, &answers) else { return Ok(()) };
    Err(Code::Failed.because(format!(
        "`{name}` answers at {at} but does not report to the provisioner, so the cluster may still be alive\nhint: muster node explain {name}; if its data is permanently lost, power it off and try again"
    )))
}

fn address(server: &MachinePart) -> Option<Ipv4Addr> {
    server.address.as_ref()?.parse().ok()
}

fn hidden<'a>(servers: &'a [MachinePart], answers: &[IpAddr]) -> Option<(&'a str, Ipv4Addr)> {
    let reports =
        |server: &&MachinePart| server.is_admitted && matches!(server.state, MachineState::Reported(_));
    let unheard = servers.iter().filter(|server| !reports(server));
    unheard
        .filter_map(|server| Some((server.name.as_str(), address(server)?)))
        .find(|(_, at)| answers.contains(&IpAddr::V4(*at)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_hidden_if_it_answers_on_the_lan_and_its_reports_do_not_count() {
        let at = Ipv4Addr::new(10, 77, 0, 11);
        let is_hidden = |state, is_admitted, answer: Ipv4Addr| {
            let server =
                MachinePart { address: Some(at.to_string()), state, is_admitted, ..Default::default() };
            hidden(&[server], &[answer.into()]).is_some()
        };
        assert!(is_hidden(MachineState::Silent, true, at) && is_hidden(MachineState::Starting, true, at));
        assert!(is_hidden("ready".into(), false, at), "its key is not admitted");
        assert!(!is_hidden("installed".into(), true, at), "the provisioner knows its disk");
        assert!(!is_hidden(MachineState::Silent, true, Ipv4Addr::new(10, 77, 0, 14)), "a worker answers");
    }
}
