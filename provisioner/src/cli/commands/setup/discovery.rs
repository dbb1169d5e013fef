//! `muster discovery`: for a limited time, lets machines that are not in cluster.toml boot Muster and describe themselves.

use crate::api::admission::OpenWindow;
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::add_machine::DISCOVERY_RISK;
use crate::cli::options::{Common, Output, duration};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::hardware::describe_discovered;
use crate::cli::terminal::print;
use clap::Subcommand;
use muster_protocol::keys::Fingerprint;

#[derive(Debug, Subcommand)]
pub(crate) enum DiscoveryCommand {
    /// Let unknown machines boot from the network, for a limited time
    #[command(after_help = DISCOVERY_RISK)]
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

pub(crate) fn run(common: &Common, command: &DiscoveryCommand) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    match *command {
        DiscoveryCommand::Open { minutes } => {
            let window = client.call(routes::OPEN_DISCOVERY, &OpenWindow { minutes })?;
            let until = print::date(window.until_unix_ms);
            print::note(&format!(
                "the discovery window is open until {until} UTC\n{DISCOVERY_RISK}\nnext: power on your machines, then run `muster discovery list`"
            ));
        }
        DiscoveryCommand::List { output } => match (client.get(routes::DISCOVERED)?, output) {
            (machines, Output::Json) => print::json(&machines)?,
            (machines, Output::Table) if machines.is_empty() => print::note(
                "no machines are waiting to be added\nhint: `muster discovery open` lets unknown machines boot; `muster node list --seen` shows which have tried",
            ),
            (machines, Output::Table) => {
                print::out(&machines.iter().map(describe_discovered).collect::<String>())?;
                print::note(
                    "next: muster node add NAME --key FINGERPRINT, or muster discovery dismiss FINGERPRINT; to replace a dead node, muster node reinstall NAME --key FINGERPRINT",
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
