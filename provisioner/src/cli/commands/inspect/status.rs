//! `muster status`: shows every machine. If the provisioner does not answer, the agents are asked.

/// Lays out the table and the lines around it.
mod report;

use crate::api::status::ClusterStatus;
use crate::cli::clients::new_runtime;
use crate::cli::clock::{now_unix_ms, pause};
use crate::cli::operations::crash_errors::describe_crashes;
use crate::cli::operations::read_status::{
    Timeouts, add_unapplied_edits, default_timeouts, from_provisioner, or_from_lan,
};
use crate::cli::options::{Common, Output, duration};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::status::health_check::list_health_problems;
use clap::Args;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

const WATCH_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
    /// Keep refreshing until interrupted
    #[arg(short, long)]
    watch: bool,
    /// Wait until the cluster is healthy; exit with 5 if it is not in time
    #[arg(long, conflicts_with = "watch")]
    wait: bool,
    /// How long --wait waits; 0 checks once
    #[arg(long, value_name = "TIME", default_value = "10m", requires = "wait", value_parser = duration::parse_health_wait)]
    timeout: u64,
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
    if args.wait {
        return wait_until_healthy(common, args, || ask(default_timeouts(common)?));
    }
    if !args.watch {
        return print_status(common, args, &ask(default_timeouts(common)?)?);
    }
    let runtime = new_runtime()?;
    let mut shown = String::new();
    loop {
        let news = match ask(default_timeouts(common)?) {
            Ok(status) if args.output == Output::Json => format!("{}\n", serde_json::to_string(&status)?),
            Ok(status) => {
                let before =
                    std::mem::replace(&mut shown, report::text(&status, now_unix_ms(), args.verbose));
                match std::io::stdout().is_terminal() {
                    true => format!("\x1b[H\x1b[2J{shown}"),
                    false if shown == before => String::new(),
                    false => format!("{shown}\n"),
                }
            }
            // It may come back. The operator who watches decides how long to wait.
            Err(failure) if failure.is_transient() => {
                failure.say();
                String::new()
            }
            Err(failure) => return Err(failure),
        };
        if !print::out_if_read(&news)? {
            return Ok(());
        }
        runtime.block_on(async { tokio::time::sleep(WATCH_INTERVAL).await });
    }
}

fn print_status(common: &Common, args: &StatusArgs, status: &ClusterStatus) -> Result<(), Failure> {
    match args.output {
        Output::Json => Ok(print::json(status)?),
        Output::Table => {
            print::out(&report::text(status, now_unix_ms(), args.verbose))?;
            Ok(print::out(&describe_crashes(common, &status.machines))?)
        }
    }
}

/// Prints only the last status.
fn wait_until_healthy(
    common: &Common,
    args: &StatusArgs,
    mut ask: impl FnMut() -> Result<ClusterStatus, Failure>,
) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let answer = ask();
        let is_late = began.elapsed().as_secs() >= args.timeout;
        match answer.map(|status| (list_health_problems(&status), status)) {
            Ok((problems, status)) if problems.is_empty() => return print_status(common, args, &status),
            Ok((problems, status)) if is_late => {
                print_status(common, args, &status)?;
                return Err(Code::TimedOut.because(format!(
                    "the cluster is not healthy after {} s (--timeout):\n  {}\nhint: muster status --verbose shows every condition",
                    args.timeout,
                    problems.join("\n  ")
                )));
            }
            Err(failure) if !failure.is_transient() => return Err(failure),
            Err(failure) if is_late => return Err(Failure { code: Code::TimedOut, ..failure }),
            Ok(_) | Err(_) => pause(),
        }
    }
}
