//! Opens a discovery window, lists the machines that netboot, and adds those that the operator picks.

use super::boot_problems::BootProblems;
use super::disks::DiskChoice;
use super::service::retry;
use super::{Up, heading};
use crate::api::admission::OpenWindow;
use crate::api::discovery::DiscoveredMachine;
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::clock::now_unix_ms;
use crate::cli::operations::add_machine::{self, DISCOVERY_RISK};
use crate::cli::operations::declare;
use crate::cli::terminal::ask::{discard_input, has_terminal, question};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::hardware::describe_discovered;
use crate::cli::terminal::interrupt::explain_on_interrupt;
use crate::cli::terminal::{print, spinner};
use crate::config::checked::{Config, Dhcp, Os, Topology};
use crate::config::default_os;
use crate::config::edit::{self, Draft, NewMachine, Place};
use crate::doctor;
use crate::machines::proposal;
use muster_protocol::ids::{Cidr, NodeName, Role};
use muster_protocol::keys::Fingerprint;
use nix::poll::{PollFd, PollFlags, poll};
use std::io;
use std::os::fd::AsFd;
use std::time::Instant;

const WINDOW: OpenWindow = OpenWindow { minutes: 30 };
/// The questions about one machine need less time than this.
const EXTEND_BELOW_MS: u64 = 15 * 60_000;
/// ARP probes for a proposal, all sent at once.
const PROBES: usize = 32;
const IN_SCRIPTS: &str =
    "cluster.toml lacks servers: declare them there, or use `muster discovery open` and `muster node add`";

impl Up<'_> {
    /// Ends when `cluster.toml` has its servers, and no machine waits to be added.
    pub(super) fn discover(&mut self, client: &mut Client) -> Result<(), Failure> {
        let status = client.get(routes::STATUS)?;
        let lacks_servers = self.config()?.missing_servers() > 0;
        let ask = question("Open a discovery window for 30 minutes?", IN_SCRIPTS);
        if !has_terminal() {
            return if lacks_servers { Err(ask.unanswered()) } else { Ok(()) };
        }
        heading("Finding machines");
        let mut uses_window = status.discovery.until_unix_ms.is_some();
        if !uses_window {
            print::note(DISCOVERY_RISK);
            uses_window = ask.yes_or_no(lacks_servers)?;
        }
        // Machines that were started from a USB stick wait without a window.
        if !uses_window && status.discovery.waiting == 0 {
            return self.settle_servers(client)?.then_some(()).ok_or_else(too_few_servers);
        }
        if self.config()?.provisioner.dhcp == Dhcp::Off {
            print::note("cluster.toml says dhcp = \"off\", so your DHCP server must name the boot file.");
        }
        let _interrupt = explain_on_interrupt(
            "the discovery window stays open\nhint: `muster up` continues from here; `muster discovery close` closes it".into(),
        );
        let is_complete = loop {
            if uses_window {
                client.call(routes::OPEN_DISCOVERY, &WINDOW)?;
            }
            let shown = list_until_enter(client, uses_window)?;
            let own = ask_which_are_own(client, &shown)?;
            self.pick_all(client, &own)?;
            if client.get(routes::DISCOVERED)?.iter().any(|found| !shown.contains(&found.key)) {
                continue;
            }
            if self.settle_servers(client)? {
                break true;
            }
            if !question("Wait for more machines?", IN_SCRIPTS).yes_or_no(true)? {
                break false;
            }
        };
        if client.get(routes::STATUS)?.discovery.until_unix_ms.is_some() {
            client.call(routes::CLOSE_DISCOVERY, &())?;
            print::note("\nThe discovery window is closed.");
        }
        if is_complete { self.add_missing_artifacts() } else { Err(too_few_servers()) }
    }

    /// Whether `cluster.toml` has enough servers. If it has one, the operator may settle for that.
    fn settle_servers(&self, client: &mut Client) -> Result<bool, Failure> {
        let config = self.config()?;
        let missing = config.missing_servers();
        if missing == 0 {
            return Ok(true);
        }
        if config.topology == Topology::Ha && config.servers().count() == 1 {
            print::note("\nWith one server, the cluster stops when that machine fails. Three survive that.");
            if question("Create the cluster with one server?", IN_SCRIPTS).yes_or_no(true)? {
                let single = Topology::Single.word().into();
                Draft::new(&self.file, |text| edit::set(text, Place::Table("cluster"), "topology", single))?
                    .save()?;
                declare::apply_only(client, self.config()?.text, |edit| edit.key.ends_with("topology"))?;
                return Ok(true);
            }
        }
        print::note(&format!("Servers that the cluster still needs: {missing}."));
        Ok(false)
    }

    fn pick_all(&mut self, client: &mut Client, shown: &[Fingerprint]) -> Result<(), Failure> {
        for (at, key) in shown.iter().enumerate() {
            let until = client.get(routes::STATUS)?.discovery.until_unix_ms;
            if until.is_some_and(|until| until < now_unix_ms() + EXTEND_BELOW_MS) {
                client.call(routes::OPEN_DISCOVERY, &WINDOW)?;
            }
            let waiting = client.get(routes::DISCOVERED)?;
            let Some(found) = waiting.iter().find(|found| found.key == *key) else {
                print::note(&format!("\n{key} is no longer waiting."));
                continue;
            };
            let is_left = |other: &&DiscoveredMachine| {
                shown[at..].contains(&other.key) && default_os(other.class, None) == Os::Muster
            };
            let role = proposal::role(&self.config()?, waiting.iter().filter(is_left).count());
            print::note(&format!(
                "\nMachine {} of {}: {}",
                at + 1,
                shown.len(),
                describe_discovered(found).trim_end()
            ));
            loop {
                let Some(machine) = self.pick(found, role)? else {
                    dismiss(client, key)?;
                    break;
                };
                // Another answer may help, for example after a fourth server was refused.
                if let Err(refusal) = declare::dry_run(&self.common, client, &machine) {
                    refusal.say();
                    continue;
                }
                add_machine::declare_and_admit(&self.common, client, found, &machine)?;
                break;
            }
        }
        Ok(())
    }

    /// `None` if the machine is to be left as it is.
    fn pick(&mut self, found: &DiscoveredMachine, role: Role) -> Result<Option<NewMachine>, Failure> {
        let config = self.config()?;
        let default = if default_os(found.class, None) == Os::Keep { "adopt" } else { role.word() };
        let choice =
            question("Role: server, worker, adopt (keep its OS) or skip", "").value(default, |typed| {
                match typed {
                    "server" if config.topology == Topology::Single && config.servers().count() > 0 => {
                        anyhow::bail!("cluster.toml says topology = \"single\", and has its server")
                    }
                    "server" => Ok(Some((Role::Server, Os::Muster))),
                    "worker" => Ok(Some((Role::Worker, Os::Muster))),
                    "adopt" => Ok(Some((Role::Worker, Os::Keep))),
                    "skip" => Ok(None),
                    _ => anyhow::bail!("Type server, worker, adopt or skip."),
                }
            })?;
        let Some((role, os)) = choice else { return Ok(None) };
        let name = ask_name(&config, &proposal::name(&config, found.class))?;
        let disk = match os {
            Os::Keep => None,
            Os::Muster => match self.choose_disk(&name, &found.disks)? {
                DiskChoice::Install(rule) => rule,
                DiskChoice::Leave => return Ok(None),
            },
        };
        let address = if role == Role::Server { Some(ask_address(&config, found)?) } else { None };
        Ok(Some(NewMachine { role, address, disk, ..add_machine::propose_entry(name, found, os) }))
    }
}

fn too_few_servers() -> Failure {
    Code::Failed.because(
        "cluster.toml needs one or three servers, so no cluster is created yet
hint: run `muster up` again with more machines, or after deleting the entry of a second server
hint: a machine that keeps its OS becomes a server with `muster adopt NAME --role server --ssh USER@HOST`",
    )
}

/// A machine that is admitted gets a token of the cluster, so Enter alone admits none. Dismisses the others.
fn ask_which_are_own(client: &mut Client, shown: &[Fingerprint]) -> Result<Vec<Fingerprint>, Failure> {
    if shown.is_empty()
        || question("Are these all yours, with the fingerprints on their screens?", "").yes_or_no(false)?
    {
        return Ok(shown.to_vec());
    }
    let mut own = Vec::new();
    for key in shown {
        match question(&format!("Does one of your machines show {key}?"), "").yes_or_no(false)? {
            true => own.push(*key),
            false => dismiss(client, key)?,
        }
    }
    Ok(own)
}

fn dismiss(client: &mut Client, key: &Fingerprint) -> Result<(), Failure> {
    if client.get(routes::DISCOVERED)?.iter().any(|found| found.key == *key) {
        client.call(routes::DISMISS.at(key), &())?;
    }
    print::note("Skipped. It reboots into its own OS, and nothing was written to it.");
    Ok(())
}

pub(super) fn ask_name(config: &Config, default: &str) -> Result<NodeName, Failure> {
    question("Name", "").value(default, |typed| {
        let name: NodeName = typed.parse()?;
        anyhow::ensure!(config.machine(&name).is_none(), "cluster.toml already has a machine `{name}`");
        Ok(name)
    })
}

fn ask_address(config: &Config, found: &DiscoveredMachine) -> Result<Cidr, Failure> {
    let interface = &config.provisioner.interface;
    let mut candidates = proposal::addresses(config, &doctor::own_addresses(interface));
    candidates.truncate(PROBES);
    let addresses: Vec<_> = candidates.iter().map(|cidr| cidr.address).collect();
    // If the probes fail, `free_address` says so.
    let used = spinner::during("looking for a free address", || doctor::in_use(interface, &addresses))
        .unwrap_or_default();
    let mut default = addresses.iter().find(|address| !used.contains(address)).map(ToString::to_string);
    loop {
        let cidr = question("Fixed address", "").value(&default.take().unwrap_or_default(), |typed| {
            spinner::during("checking that it is free", || {
                add_machine::parse_free_address(config, found, typed)
            })
        })?;
        let text = format!("Is {} outside your router's DHCP range?", cidr.address);
        if config.network.dhcp_pool.is_some() || question(&text, "").yes_or_no(false)? {
            return Ok(cidr);
        }
        print::note("The router could give it to another device. Its DHCP or LAN settings show the range.");
    }
}

/// Shows each machine when it appears or fails to boot. Returns their keys when the operator presses Enter.
fn list_until_enter(client: &mut Client, uses_window: bool) -> Result<Vec<Fingerprint>, Failure> {
    discard_input()?;
    print::note(
        "
Power on your machines, and let them boot from the network (UEFI, Secure Boot off).
Each gets one try. For another one, for example after a firmware change, type r.
Press Enter when all of them are listed.",
    );
    let mut shown = Vec::new();
    let mut problems = BootProblems::default();
    let began = Instant::now();
    loop {
        let typed = read_line()?;
        let status = retry(|| client.get(routes::STATUS))?;
        if uses_window && status.discovery.until_unix_ms.is_none() {
            return Err(Code::TimedOut
                .because("the discovery window has closed\nhint: `muster up` opens another one"));
        }
        for found in retry(|| client.get(routes::DISCOVERED))? {
            if !shown.contains(&found.key) {
                print::notes(&describe_discovered(&found));
                shown.push(found.key);
            }
        }
        for message in problems.new_messages(&status, began.elapsed()) {
            print::note(&message);
        }
        match typed.as_deref() {
            None => {}
            Some("r") if uses_window => {
                client.call(routes::RETRY_DISCOVERY, &WINDOW)?;
                problems.note_retry();
                print::note("Reboot the missing machines. `muster node list --seen` shows who has asked.");
            }
            Some(_) => return Ok(shown),
        }
    }
}

/// Waits for up to a second. The terminal passes on only whole lines.
fn read_line() -> io::Result<Option<String>> {
    let (stdin, mut line) = (io::stdin(), [0; 4096]);
    if poll(&mut [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)], 1000_u16)? == 0 {
        return Ok(None);
    }
    match nix::unistd::read(&stdin, &mut line)? {
        0 => Err(io::Error::other("the terminal was closed")),
        length => Ok(Some(String::from_utf8_lossy(&line[..length]).trim().into())),
    }
}
