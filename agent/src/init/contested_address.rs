//! Decides whether a node takes its declared address although another machine uses it.
//!
//! Until then it asks from a DHCP address, because it may have been replaced. It takes the address if the provisioner
//! lets it boot. Without an answer, it gives way only to a newer node.

use super::end;
use super::machine::Machine;
use super::ports::{Port, Setup};
use super::stranger::Standing;
use crate::clock::uptime_ms;
use crate::net::{arp, successor};
use std::time::Duration;

/// How long a port may take to get its lease, or the declared address.
const ADDRESS_TIMEOUT_MS: u64 = 10_000;

/// Call this once the machine is certain to boot its disk.
pub(super) fn settle(machine: &mut Machine) -> anyhow::Result<()> {
    let setup = machine.choose_address_setup()?;
    let (Setup::Declared(network), Some(net), Some(background)) = (&setup, &machine.net, &machine.background)
    else {
        return Ok(());
    };
    let contested = network.address.zip(machine.ports().iter().find_map(|port| port.clash));
    if let Some((cidr, other)) = contested.filter(|_| machine.standing != Standing::Declared) {
        wait_for_any_port(machine, &|port| port.address.is_some());
        if background.run(successor::is_newer_node_at(cidr.address, machine.numbers.seen())) {
            tracing::error!("{}", arp::left_to_successor(cidr.address, other).one_line());
            machine.has_left_address = true;
            return Ok(());
        }
    }
    net.setup.send_replace(setup);
    if let Some((cidr, _)) = contested {
        wait_for_any_port(machine, &|port| port.address.as_ref().is_some_and(|has| has.cidr == cidr));
    }
    Ok(())
}

fn wait_for_any_port(machine: &Machine, is_ready: &dyn Fn(&Port) -> bool) {
    let deadline_ms = uptime_ms() + ADDRESS_TIMEOUT_MS;
    while !machine.ports().iter().any(is_ready) && uptime_ms() < deadline_ms {
        end::pause(Duration::from_millis(50));
    }
}
