//! `muster status`: shows every machine. If the provisioner does not answer, the agents are asked.

/// Lays out the table and the lines around it.
mod report;

use crate::api::status::ClusterStatus;
use crate::cli::clients::new_runtime;
use crate::cli::clock::now_unix_ms;
use crate::cli::operations::read_status::{
    Timeouts, add_unapplied_edits, default_timeouts, from_provisioner, or_from_lan,
};
use crate::cli::options::{Common, Output};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use clap::Args;
use std::io::IsTerminal;
use std::time::Duration;

const WATCH_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
    /// Keep refreshing until interrupted
    #[arg(short, long)]
    watch: bool,
    /// Query the nodes' agents instead of the provisioner
    #[arg(long)]
    lan: bool,
    /// Also show every condition with its code, etcd members, OS images, GPUs, Wake-on-LAN, backups and stand-ins
    #[arg(short, long)]
    verbose: bool,
}

pub(crate) fn run(common: &Common, args: &StatusArgs) -> Result<(), Failure> {
    let mut client = None;
    let mut ask = |timeouts: Timeouts| -> Result<ClusterStatus, Failure> {
        let mut status = match (!args.lan).then(|| from_provisioner(common, &mut client, &timeouts)) {
            Some(Err(failure)) if failure.code == Code::Failed && !failure.is_transient() => {
                let what =
                    "the provisioner cannot report the status\nhint: muster status --lan queries the agents";
                return Err(failure.into_error().context(what).into());
            }
            provisioner => or_from_lan(common, provisioner, true, &timeouts)?,
        };
        add_unapplied_edits(common, &mut status, client.as_mut());
        Ok(status)
    };
    if !args.watch {
        let status = ask(default_timeouts(common)?)?;
        return match args.output {
            Output::Json => Ok(print::json(&status)?),
            Output::Table => Ok(print::out(&report::text(&status, now_unix_ms(), args.verbose))?),
        };
    }
    let runtime = new_runtime()?;
    let mut shown = String::new();
    loop {
        match ask(default_timeouts(common)?) {
            Ok(status) if args.output == Output::Json => {
                print::out(&format!("{}\n", serde_json::to_string(&status)?))?
            }
            Ok(status) => {
                let text = report::text(&status, now_unix_ms(), args.verbose);
                if std::io::stdout().is_terminal() {
                    print::out(&format!("\x1b[H\x1b[2J{text}"))?;
                } else if text != shown {
                    print::out(&format!("{text}\n"))?;
                }
                shown = text;
            }
            // It may come back. The operator who watches decides how long to wait.
            Err(failure) if failure.is_transient() => {
                if !failure.say() {
                    return Ok(());
                }
            }
            Err(failure) => return Err(failure),
        }
        runtime.block_on(async { tokio::time::sleep(WATCH_INTERVAL).await });
    }
}
