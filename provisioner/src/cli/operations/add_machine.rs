//! Declares a discovered machine in `cluster.toml`, and admits its key.

/// Checks the options of `muster node add`.
pub(crate) mod options;

use super::declare::declare;
use super::first_install::wait_for_disks;
use super::image_build::gpu_drivers::warn_of_missing_driver;
use super::older_file::offer_update;
use super::reinstall::refuse_taken_name;
use crate::api::admission::Approve;
use crate::api::discovery::DiscoveredMachine;
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config::checked::{Config, Install, MachineConfig, Os};
use crate::config::edit::NewMachine;
use crate::machines::proposal;
use crate::{config, doctor};
use anyhow::Context;
use muster_protocol::ids::{Cidr, NodeName, Role};
use muster_protocol::keys::Fingerprint;
use options::{EntryOptions, check_declared_disk, plan_first_install};

/// A repeat with the same options completes an interrupted call. One with other options is refused.
pub(crate) fn add_machine(
    common: &Common,
    name: &NodeName,
    key: Fingerprint,
    options: &EntryOptions,
) -> Result<(), Failure> {
    offer_update(common, false)?;
    let mut config = config::load(&config::find(common.config.as_deref())?)?;
    let client = &mut Client::new(common)?;
    // The list comes first, because a machine moves from there to the status.
    let found = client.get(routes::DISCOVERED)?.into_iter().find(|found| found.key == key);
    let status = client.get(routes::STATUS)?;
    let declared = status.machines.iter().filter(|machine| machine.name == name.as_str());
    let mut keys = declared.flat_map(|it| it.key.iter().chain(it.pending.iter().map(|pending| &pending.key)));
    if keys.any(|known| *known == key.to_string()) {
        config.machine(name).map(|entry| check_repeat(entry, options)).transpose()?;
        return resume_admission(client, &config, name, key, options);
    }
    let Some(found) = found else {
        let hint = "hint: `muster discovery list` shows the machines that do; `muster discovery open` lets more of them boot";
        return Err(Code::NotFound.because(format!("no machine with key {key} waits to be added\n{hint}")));
    };
    refuse_taken_name(client, name, key)?;
    let data_disks = config.data_disks();
    // An interrupted call may have saved the entry, whose address must not count as taken.
    let saved = config.machines.extract_if(.., |entry| entry.name == *name).next();
    let mut machine = propose_entry(&config, name, &found, options);
    if machine.role == Role::Server && status.runs_with_one_server() {
        return Err(Code::Usage.because(
            "the cluster has one server, and two would be less reliable than that\nhint: muster cluster grow adds two at once",
        ));
    }
    let wrong_usage = |error| Failure::new(Code::Usage, error);
    machine.address = options
        .address
        .as_ref()
        .map(|text| parse_free_address(&config, &found, text))
        .transpose()
        .map_err(wrong_usage)?;
    if machine.role == Role::Server && machine.address.is_none() {
        let hint = "hint: add --address with a free one outside your DHCP server's range";
        return Err(Code::Usage.because(format!("a server needs a fixed address\n{hint}")));
    }
    if machine.os == Os::Keep {
        return add_for_adoption(common, client, &machine, options);
    }
    let rule = saved.as_ref().map(|entry| &entry.disk);
    let install = plan_first_install(name, &found.disks, &data_disks, rule, options.disk.as_deref())
        .map_err(wrong_usage)?;
    machine.disk = install.rule;
    declare(common, client, &machine)?;
    warn_of_missing_driver(client, name)?;
    client.call(routes::APPROVE.at(name), &Approve { key, replace: false })?;
    print::note(&format!("Added {name} to cluster.toml as a {}.", machine.role));
    if !install.is_automatic && !found.disks.is_empty() {
        wait_for_disks(client, name)?;
    }
    print::note(&install.next_step);
    Ok(())
}

/// The entry without its address and its disk.
fn propose_entry(
    config: &Config,
    name: &NodeName,
    found: &DiscoveredMachine,
    options: &EntryOptions,
) -> NewMachine {
    let os = options.os.unwrap_or(config::default_os(found.class, None));
    let is_needed = os == Os::Muster && options.address.is_some() && config.missing_servers() > 0;
    NewMachine {
        name: name.clone(),
        class: found.class,
        role: options.role.unwrap_or(if is_needed { Role::Server } else { Role::Worker }),
        macs: found.macs.clone(),
        address: None,
        os,
        install: if os == Os::Keep { Install::Manual } else { Install::Auto },
        disk: None,
        sandbox: options.sandbox.then_some(true),
        comment: Some(found.model.clone()).filter(|model| !model.is_empty()),
    }
}

/// No key is admitted, because the machine gets another one in its own OS.
fn add_for_adoption(
    common: &Common,
    client: &mut Client,
    machine: &NewMachine,
    options: &EntryOptions,
) -> Result<(), Failure> {
    let name = &machine.name;
    if options.disk.is_some() {
        let hint = "hint: leave out --disk, or add --os muster";
        return Err(Code::Usage.because(format!("`{name}` keeps its OS, so no disk is installed\n{hint}")));
    }
    declare(common, client, machine)?;
    print::note(&format!("Added {name} to cluster.toml as a {}.", machine.role));
    print::note(&format!("next: it reboots into its own OS; then run `muster adopt {name} --ssh USER@HOST`"));
    Ok(())
}

fn check_repeat(entry: &MachineConfig, options: &EntryOptions) -> Result<(), Failure> {
    match options.find_differing_keys(entry).join(" and ").as_str() {
        "" => Ok(()),
        keys => Err(Code::Usage.because(format!(
            "`{}` is already in cluster.toml with another {keys}; nothing was changed\nhint: edit its entry there, then run muster apply",
            entry.name
        ))),
    }
}

/// An earlier call has declared the machine, so it now asks under its name.
fn resume_admission(
    client: &mut Client,
    config: &Config,
    name: &NodeName,
    key: Fingerprint,
    options: &EntryOptions,
) -> Result<(), Failure> {
    if let Some((typed, entry)) = options.disk.as_ref().zip(config.machine(name)) {
        // Admitting the key can start the install, so the disk is checked first.
        let unknown = || {
            format!(
                "cannot compare --disk with the entry of `{name}`, whose disks are not known\nhint: check `disk` in cluster.toml, then run muster node approve {name} {key}"
            )
        };
        let machine = wait_for_disks(client, name)?.with_context(unknown)?;
        check_declared_disk(&entry.disk, &machine, typed)
            .map_err(|error| Failure::new(Code::Usage, error))?;
    }
    warn_of_missing_driver(client, name)?;
    client.call(routes::APPROVE.at(name), &Approve { key, replace: false })?;
    print::note(&format!("{name} is already in cluster.toml, and key {key} is admitted"));
    Ok(())
}

/// Reads an address with or without its prefix length, and checks on the LAN that nobody uses it or hands it out.
fn parse_free_address(config: &Config, found: &DiscoveredMachine, text: &str) -> anyhow::Result<Cidr> {
    let (interface, own) = (&config.provisioner.interface, doctor::own_addresses(config));
    let cidr = proposal::parse_address(&own, text)?;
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
