//! `muster discovery`: for a limited time, lets machines that are not in cluster.toml boot Muster and describe themselves.

use super::client::Client;
use super::exit::Failure;
use super::{Common, Output, duration, print};
use crate::api::admission::OpenWindow;
use crate::api::discovery::{DiscoveredMachine, DiscoveryPart};
use crate::api::routes;
use clap::Subcommand;
use muster_protocol::keys::Fingerprint;

/// What the operator must know before a window opens.
pub(super) const RISK: &str = "\
While the window is open, any PC on this LAN that boots from the network starts
Muster, once. Nothing is written to it, and it reboots into its own OS when you
dismiss it or the window closes. BitLocker may then ask for its recovery key.";

#[derive(Debug, Subcommand)]
pub(super) enum DiscoveryCommand {
    /// Let unknown machines boot from the network, for a limited time
    #[command(after_help = RISK)]
    Open {
        /// How long the window stays open, such as 30m or 2h; at most 24h
        #[arg(long = "for", value_name = "TIME", value_parser = duration::parse_window, default_value = "30m")]
        minutes: u64,
    },
    /// List the machines waiting to be added, with their disks
    List {
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Reboot a waiting machine into its own OS
    Dismiss { fingerprint: Fingerprint },
    /// Close the window; machines that are still waiting reboot into their own OS
    Close,
}

pub(super) fn run(common: &Common, command: &DiscoveryCommand) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    match *command {
        DiscoveryCommand::Open { minutes } => {
            let window = client.call(routes::OPEN_DISCOVERY, &OpenWindow { minutes })?;
            let until = print::date(window.until_unix_ms);
            print::note(&format!(
                "the discovery window is open until {until} UTC\n{RISK}\nnext: power on your machines, then run `muster discovery list`"
            ));
        }
        DiscoveryCommand::List { output } => match (client.get(routes::DISCOVERED)?, output) {
            (machines, Output::Json) => print::json(&machines)?,
            (machines, Output::Table) if machines.is_empty() => print::note(
                "no machines are waiting to be added\nhint: `muster discovery open` lets unknown machines boot; `muster node list --seen` shows which have tried",
            ),
            (machines, Output::Table) => {
                print::out(&machines.iter().map(describe).collect::<String>())?;
                print::note(
                    "next: muster node add NAME --key FINGERPRINT, or muster discovery dismiss FINGERPRINT",
                );
            }
        },
        DiscoveryCommand::Dismiss { fingerprint } => {
            client.call(routes::DISMISS.at(fingerprint), &())?;
            print::note(&format!("the machine with key {fingerprint} is rebooting into its own OS"));
        }
        DiscoveryCommand::Close => {
            client.call(routes::CLOSE_DISCOVERY, &())?;
            print::note("the discovery window is closed");
        }
    }
    Ok(())
}

/// The lines for `muster status`.
pub(super) fn notices(part: &DiscoveryPart) -> String {
    let open =
        part.until_unix_ms.map(|until| format!("discovery window open until {} UTC\n", print::date(until)));
    let waiting = (part.waiting > 0)
        .then(|| format!("machines waiting to be added: {} (hint: muster discovery list)\n", part.waiting));
    let not_started = (!part.not_started.is_empty()).then(|| {
        format!(
            "machines that downloaded the boot image but have not started it: {} (hint: turn Secure Boot off; then muster discovery close, and open)\n",
            part.not_started.join(", ")
        )
    });
    open.into_iter().chain(waiting).chain(not_started).collect()
}

/// Some lines about one machine, safe for a terminal.
pub(super) fn describe(machine: &DiscoveredMachine) -> String {
    let DiscoveredMachine { key, address, macs, arch, class, model, memory_bytes, .. } = machine;
    let model = if model.is_empty() { "unknown model" } else { model };
    let macs: Vec<String> = macs.iter().map(ToString::to_string).collect();
    let mut lines = vec![
        format!("{key}  {model} ({class}, {arch}), {} of memory", print::bytes(*memory_bytes)),
        format!("  network: {address}, {}", macs.join(", ")),
    ];
    for disk in &machine.disks {
        let on_it = match &disk.contents {
            _ if !disk.is_fixed() => "removable, never installed on".into(),
            None => "contents unknown".into(),
            Some(contents) if contents.empty => "empty".into(),
            Some(contents) => format!("has data: {}", contents.found.join(", ")),
        };
        lines.push(format!("  disk {disk}: {on_it}"));
    }
    if machine.disks.is_empty() {
        lines.push("  no disk".into());
    }
    lines.iter().map(|line| print::clean(line) + "\n").collect()
}
