//! Declares a discovered machine in `cluster.toml`, and admits its key.

use super::declare::declare;
use crate::api::admission::Approve;
use crate::api::discovery::DiscoveredMachine;
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config::checked::{Config, Install, Os};
use crate::config::edit::NewMachine;
use crate::doctor;
use crate::machines::proposal;
use anyhow::Context;
use muster_protocol::ids::{Cidr, NodeName, Role};
use muster_protocol::keys::Fingerprint;
use std::net::Ipv4Addr;

/// A worker with what was detected.
pub(crate) fn propose_entry(name: NodeName, found: &DiscoveredMachine, os: Os) -> NewMachine {
    NewMachine {
        name,
        class: found.class,
        role: Role::Worker,
        macs: found.macs.clone(),
        address: None,
        os,
        install: if os == Os::Keep { Install::Manual } else { Install::Auto },
        disk: None,
        sandbox: None,
        comment: Some(found.model.clone()).filter(|model| !model.is_empty()),
    }
}

pub(crate) fn declare_and_admit(
    common: &Common,
    client: &mut Client,
    found: &DiscoveredMachine,
    machine: &NewMachine,
) -> Result<(), Failure> {
    declare(common, client, machine)?;
    // An adopted machine gets another key in its own system.
    if machine.os == Os::Muster {
        client.call(routes::APPROVE.at(&machine.name), &Approve { key: found.key, replace: false })?;
    }
    print::note(&format!("Added {} to cluster.toml as a {}.", machine.name, machine.role));
    Ok(())
}

/// An interrupted command has declared the machine, so it now asks under its name.
pub(crate) fn resume_admission(
    client: &mut Client,
    name: &NodeName,
    key: Fingerprint,
) -> Result<(), Failure> {
    let text = key.to_string();
    let machines = client.get(routes::STATUS)?.machines;
    let has_key = machines.iter().filter(|machine| machine.name == name.as_str()).any(|machine| {
        machine.key.as_ref() == Some(&text) || machine.pending.iter().any(|pending| pending.key == text)
    });
    if !has_key {
        let hint = "hint: `muster discovery list` shows the machines that do; `muster discovery open` lets more of them boot";
        return Err(Code::NotFound.because(format!("no machine with key {key} waits to be added\n{hint}")));
    }
    client.call(routes::APPROVE.at(name), &Approve { key, replace: false })?;
    print::note(&format!("{name} is already in cluster.toml, and key {key} is admitted"));
    Ok(())
}

/// Reads an address with or without its prefix length, and checks on the LAN that nobody uses it or hands it out.
pub(crate) fn parse_free_address(
    config: &Config,
    found: &DiscoveredMachine,
    text: &str,
) -> anyhow::Result<Cidr> {
    let (interface, own) =
        (&config.provisioner.interface, doctor::own_addresses(&config.provisioner.interface));
    let cidr: Cidr = match text.parse::<Ipv4Addr>() {
        Ok(address) => {
            let lan = own.iter().find(|own| own.contains(address));
            let hint = format!("hint: choose an address in that network, or write it as {address}/24");
            Cidr {
                address,
                ..*lan.with_context(|| format!("{address} is not in the network of {interface}\n{hint}"))?
            }
        }
        Err(_) => {
            text.parse().ok().with_context(|| format!("`{text}` is not an address such as 192.168.1.11"))?
        }
    };
    if let Some(why) = proposal::why_taken(config, &own, cidr) {
        anyhow::bail!("{} {why}\nhint: choose another address", cidr.address);
    }
    match doctor::why_unavailable(interface, cidr.address, &found.macs) {
        Ok(None) => {}
        Ok(Some(why)) => anyhow::bail!("{} {why}\nhint: choose another address", cidr.address),
        Err(error) => {
            print::note(&format!("warning: cannot check whether {} is free: {error}", cidr.address))
        }
    }
    Ok(cidr)
}

/// What the operator must know before a window opens.
pub(crate) const DISCOVERY_RISK: &str = "\
While the window is open, any PC on this LAN that boots from the network starts
Muster, once. Nothing is written to it, and it reboots into its own OS when you
dismiss it or the window closes. BitLocker may then ask for its recovery key.";
