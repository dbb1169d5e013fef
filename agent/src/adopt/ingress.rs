//! Finds the ports of this machine that Traefik would take. Pure.
//!
//! k3s's ServiceLB redirects them with firewall rules, so a program that listens there sees no error.

use super::facts::{MachineFacts, Membership};

const INGRESS_PORTS: [u16; 2] = [80, 443];

/// Whether ServiceLB will bring Traefik's ports to this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ingress {
    Off,
    On {
        provisioner_http_port: u16,
    },
    /// The agent was started by hand.
    Unknown,
}

impl Ingress {
    /// Reads the value of `MUSTER_INGRESS`. `muster adopt` uses no option for this, because an older agent would refuse it.
    pub(super) fn parse(text: &str) -> Self {
        match text.parse() {
            Ok(provisioner_http_port) => Self::On { provisioner_http_port },
            Err(_) if text == "off" => Self::Off,
            Err(_) => Self::Unknown,
        }
    }
}

pub(super) struct PortConflict {
    pub(super) message: String,
    pub(super) is_refusal: bool,
}

/// The machine that listens on `api_port` is the provisioner's host.
pub(super) fn find_port_conflicts(
    facts: &MachineFacts,
    ingress: Ingress,
    api_port: u16,
) -> Vec<PortConflict> {
    let is_lost = |port: &u16| ingress != Ingress::Off && facts.listening.contains(port);
    let describe = |port| {
        let is_provisioner =
            facts.listening.contains(&api_port) && ingress == Ingress::On { provisioner_http_port: port };
        let (user, hint) = match is_provisioner {
            true => (
                "the provisioner",
                "set http_port = 7483 in [provisioner], run muster apply, and restart `muster serve`",
            ),
            false => (
                "a program",
                "move it to another port, or write extra = { disable = [\"traefik\"] } in [k3s] and run muster apply",
            ),
        };
        let unless = if ingress == Ingress::Unknown { ", unless it is disabled" } else { "" };
        PortConflict {
            message: format!(
                "{user} listens on port {port}, and k3s's Traefik takes over that port{unless}\nhint: {hint}"
            ),
            // A machine that is adopted already must still get a new agent.
            is_refusal: is_provisioner && facts.membership == Membership::None,
        }
    };
    INGRESS_PORTS.into_iter().filter(is_lost).map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::adopted::journal::Journal;
    use muster_protocol::beacon::PORT;

    #[test]
    fn a_web_server_gets_a_warning_and_the_provisioner_s_port_is_refused() {
        let refusals = |listening: &[u16], ingress: &str, membership: Membership| -> Vec<bool> {
            let facts = MachineFacts { listening: listening.into(), membership, ..MachineFacts::default() };
            find_port_conflicts(&facts, Ingress::parse(ingress), PORT)
                .iter()
                .map(|it| it.is_refusal)
                .collect()
        };
        assert_eq!(refusals(&[22, 80, 443], "80", Membership::None), [false, false]);
        assert_eq!(refusals(&[443], "", Membership::None), [false]);
        assert_eq!(refusals(&[80, PORT], "80", Membership::None), [true]);
        assert_eq!(refusals(&[80, PORT], "7483", Membership::None), [false], "a web server beside it");
        assert!(refusals(&[80, PORT], "off", Membership::None).is_empty());
        let adopted = Membership::Adopted { journal: Journal::default(), cluster: None };
        assert_eq!(refusals(&[80, PORT], "80", adopted), [false]);
    }
}
