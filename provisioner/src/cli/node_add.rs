//! `muster node add`: declares a discovered machine in `cluster.toml`, and admits its key.

use super::client::Client;
use super::declare::declare;
use super::exit::{Code, Failure};
use super::{Common, print};
use crate::api::admission::Approve;
use crate::api::discovery::DiscoveredMachine;
use crate::api::routes;
use crate::config::checked::{Config, Install, Os};
use crate::config::edit::NewMachine;
use crate::config::{self};
use crate::doctor;
use crate::machines::proposal;
use anyhow::Context;
use clap::Args;
use muster_protocol::ids::{Cidr, NodeName, Role};
use muster_protocol::keys::Fingerprint;
use std::net::Ipv4Addr;

#[derive(Debug, Args)]
pub(super) struct AddArgs {
    /// Its new name
    name: NodeName,
    /// The fingerprint that `muster discovery list` and the machine's screen show
    #[arg(long, value_name = "FINGERPRINT")]
    key: Fingerprint,
    /// server or worker [default: server with --address while cluster.toml lacks servers, else worker]
    #[arg(long)]
    role: Option<Role>,
    /// A fixed address outside your DHCP server's range, such as 192.168.1.11; servers need one
    #[arg(long)]
    address: Option<String>,
    /// muster installs it, keep leaves its OS for `muster adopt` [default: keep for GPU machines]
    #[arg(long)]
    os: Option<Os>,
}

pub(super) fn run(common: &Common, args: &AddArgs) -> Result<(), Failure> {
    let AddArgs { name, key, .. } = args;
    let config = config::load(&config::find(common.config.as_deref())?)?;
    let mut client = Client::new(common)?;
    let Some(found) = client.get(routes::DISCOVERED)?.into_iter().find(|found| found.key == *key) else {
        return finish(&mut client, name, *key);
    };
    let os = args.os.unwrap_or(config::default_os(found.class, None));
    let is_needed = os == Os::Muster && args.address.is_some() && config.missing_servers() > 0;
    let role = args.role.unwrap_or(if is_needed { Role::Server } else { Role::Worker });
    let address = match &args.address {
        Some(text) => {
            Some(free_address(&config, &found, text).map_err(|error| Failure::new(Code::Usage, error))?)
        }
        None if role == Role::Server => {
            let hint = "hint: add --address with a free one outside your DHCP server's range";
            return Err(Code::Usage.because(format!("a server needs a fixed address\n{hint}")));
        }
        None => None,
    };
    add(common, &mut client, &found, &NewMachine { role, address, ..entry(name.clone(), &found, os) })?;
    print::note(&match os {
        Os::Muster => {
            format!("next: an empty disk is installed now; `muster plan {name}` shows one with data")
        }
        Os::Keep => {
            format!("next: it reboots into its own OS; then run `muster adopt {name} --ssh USER@HOST`")
        }
    });
    Ok(())
}

/// A worker with what was detected.
pub(super) fn entry(name: NodeName, found: &DiscoveredMachine, os: Os) -> NewMachine {
    NewMachine {
        name,
        class: found.class,
        role: Role::Worker,
        macs: found.macs.clone(),
        address: None,
        os,
        install: if os == Os::Keep { Install::Manual } else { Install::Auto },
        disk: None,
        comment: Some(found.model.clone()).filter(|model| !model.is_empty()),
    }
}

pub(super) fn add(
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
fn finish(client: &mut Client, name: &NodeName, key: Fingerprint) -> Result<(), Failure> {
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
pub(super) fn free_address(config: &Config, found: &DiscoveredMachine, text: &str) -> anyhow::Result<Cidr> {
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
