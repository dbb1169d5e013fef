//! `muster admission`: for a limited time, admits the first key of each declared machine without a check.

use super::client::Client;
use super::exit::Failure;
use super::{Common, print};
use crate::api::admission::OpenWindow;
use crate::api::routes;
use anyhow::Context;
use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub(super) enum AdmissionCommand {
    /// Admit the first key of each declared machine, for a limited time
    Open(OpenArgs),
    /// End this now
    Close,
}

#[derive(Debug, Args)]
pub(super) struct OpenArgs {
    /// For how long: 30m, 2h; at most 24h
    #[arg(long = "for", value_name = "TIME", value_parser = minutes)]
    minutes: u64,
}

/// Reads `30m`, `2h`, or `90` (minutes).
pub(super) fn minutes(text: &str) -> anyhow::Result<u64> {
    let (number, factor) = match text.strip_suffix('h') {
        Some(hours) => (hours, 60),
        None => (text.strip_suffix('m').unwrap_or(text), 1),
    };
    let number: u64 = number.parse().with_context(|| format!("`{text}` is not a time such as 30m or 2h"))?;
    number.checked_mul(factor).with_context(|| format!("`{text}` is too long"))
}

pub(super) fn run(common: &Common, command: &AdmissionCommand) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    match command {
        AdmissionCommand::Open(open) => {
            let window = client.call(routes::OPEN_WINDOW, &OpenWindow { minutes: open.minutes })?;
            print::note(&format!(
                "the admission window is open until {} UTC
risk: until then, the first device on this network that claims a declared machine's MAC address is taken for that machine. One that takes a server's place and pretends to install gets the token with which it can control the whole cluster.
Open a window only where you trust every device on the network. Then compare the fingerprints on the machines' consoles with `muster node list`, and close the window with `muster admission close`.",
                print::date(window.until_unix_ms)
            ));
        }
        AdmissionCommand::Close => {
            client.call(routes::CLOSE_WINDOW, &())?;
            print::note("the admission window is closed");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_minutes_or_hours() {
        assert_eq!(["30m", "2h", "90"].map(|text| minutes(text).unwrap()), [30, 120, 90]);
        assert!(
            minutes("soon").is_err() && minutes("30 m").is_err() && minutes("18446744073709551615h").is_err()
        );
    }
}
