//! `muster node logs`: prints a node's journal. It comes from the agent, so neither the provisioner nor Kubernetes must run.

/// Turns pages of the journal into text.
mod reader;

use crate::api::routes;
use crate::api::status::{MachinePart, MachineState};
use crate::bundle::redact;
use crate::cli::clients::credential::Credential;
use crate::cli::clients::provisioner::{Client, find_machine};
use crate::cli::clients::{lan, new_runtime};
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use anyhow::{Context, anyhow};
use clap::{Args, ValueEnum};
use muster_identity::Identity;
use muster_identity::http::{Client as Http, Response};
use muster_protocol::capability::Capability;
use muster_protocol::ids::NodeName;
use muster_protocol::lan::PORT;
use muster_protocol::status::{State, Status};
use nix::poll::{PollFd, PollFlags, poll};
use reader::Reader;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;
use tokio::runtime::Runtime;

/// The agent gives journalctl ten seconds.
const LIMIT: Duration = Duration::from_secs(15);
const EVERY_MS: u16 = 1000;

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    name: NodeName,
    /// The unit whose log to print
    #[arg(short, long, value_enum, default_value = "agent")]
    unit: Unit,
    /// How many recent lines to print, including previous boots
    #[arg(short = 'n', long, visible_alias = "tail", value_name = "N", default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u32).range(..=1_000_000))]
    lines: u32,
    /// Keep printing new lines until interrupted, even across reboots
    #[arg(short, long)]
    follow: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Unit {
    #[value(alias = "muster-agent")]
    Agent,
    #[value(alias = "k3s-agent")]
    K3s,
    #[value(alias = "dmesg")]
    Kernel,
}

pub(super) fn run(common: &Common, args: &LogsArgs) -> Result<(), Failure> {
    let (runtime, credential) = (new_runtime()?, Credential::load(common)?);
    let mut node = Node { common, credential, name: &args.name, http: None, runtime };
    let unit = match args.unit {
        Unit::Agent => "agent",
        Unit::K3s => "k3s",
        Unit::Kernel => "kernel",
    };
    let mut reader = Reader::new(args.lines, args.follow);
    let (mut is_first, mut is_waiting) = (true, false);
    loop {
        match node.ask(&format!("/journal/{unit}{}", reader.query())) {
            Ok(response) if response.status == 200 => {
                is_waiting = false;
                let page = reader.read(&response.body)?;
                if page.has_gap {
                    print::note(
                        "warning: lines may be missing here: the node's journal has lost the previous one",
                    );
                }
                if !print::out_if_read(&page.text)? || page.is_last {
                    return Ok(());
                }
            }
            Ok(_) if node.query_status().is_some_and(|it| !it.supports(Capability::Journal)) => {
                return Err(refuse_old_agent(&args.name));
            }
            Ok(response) if is_first || !args.follow => {
                return Err(refused(&args.name, &response));
            }
            Err(silence) if is_first || !args.follow => {
                without_agent(common, args, silence)?;
                if !args.follow {
                    return Ok(());
                }
            }
            // An agent that starts may refuse requests for a moment.
            Ok(_) | Err(_) if is_waiting => {}
            Ok(_) | Err(_) => {
                is_waiting = true;
                print::note(&format!("{} does not answer; waiting for it", args.name));
            }
        }
        is_first = false;
        if args.follow && wait_for_closed_output() {
            return Ok(());
        }
    }
}

/// Waits a moment, and returns whether the reader of a pipe has gone. With a quiet log, no write would notice that.
fn wait_for_closed_output() -> bool {
    let stdout = std::io::stdout();
    poll(&mut [PollFd::new(stdout.as_fd(), PollFlags::empty())], EVERY_MS).is_ok_and(|ready| ready > 0)
}

fn refuse_old_agent(name: &NodeName) -> Failure {
    Code::Failed.because(format!(
        "the agent of `{name}` is too old for `muster node logs`\n\
         hint: muster support-bundle gets its last lines. muster apply --system updates it, or muster adopt if it keeps its own OS"
    ))
}

fn refused(name: &NodeName, response: &Response) -> Failure {
    let said = print::clean(&format!("{:.200}", String::from_utf8_lossy(&response.body).trim()));
    match response.status {
        403 => Code::Denied.because(format!("the agent of `{name}` says: {said}")),
        _ => Code::Failed.because(format!("the agent of `{name}` says: {said}")),
    }
}

/// The installer has no journal. It sends its last lines to the provisioner when it fails, which keeps them as events.
fn without_agent(
    common: &Common,
    args: &LogsArgs,
    Silence { error, machines }: Silence,
) -> Result<(), Failure> {
    let name = &args.name;
    let machine = machines.as_deref().map(|all| find_machine(all, name)).transpose()?;
    if !machine.is_some_and(runs_installer) {
        if machine.is_some_and(|machine| machine.state == MachineState::Unseen) {
            return Err(Code::NotFound
                .because(format!("`{name}` has not booted yet\nhint: muster node explain {name}")));
        }
        let what = format!(
            "the agent of `{name}` does not answer\nhint: muster status shows whether it is running; a firewall must allow port {PORT}/tcp"
        );
        return Err(Failure::new(Code::TimedOut, error.context(what)));
    }
    if args.unit == Unit::Agent {
        print::note(&format!(
            "{name} runs the installer. These are its events; after a failure, they include its last messages"
        ));
        let events = Client::new(common)?.get(routes::EXPLAIN.at(name))?.events;
        for event in &events[events.len().saturating_sub(args.lines as usize)..] {
            print::out(&reader::line(event.at_unix_ms, &redact::text(&event.what)))?;
        }
    } else if !args.follow {
        return Err(Code::Failed.because(format!(
            "`{name}` runs the installer, which has no journal\nhint: muster node logs {name} shows its events"
        )));
    }
    Ok(())
}

fn runs_installer(machine: &MachinePart) -> bool {
    use State::{Booting, Failed, Installing, Netbooted, Waiting};
    !machine.keeps_system
        && matches!(
            machine.state,
            MachineState::Reported(Netbooted | Waiting | Installing | Booting | Failed)
        )
}

/// The agent does not answer.
struct Silence {
    error: anyhow::Error,
    /// `None` if the provisioner does not answer either.
    machines: Option<Vec<MachinePart>>,
}

/// The connection to one node's agent.
struct Node<'a> {
    common: &'a Common,
    credential: Credential,
    name: &'a NodeName,
    http: Option<Http>,
    runtime: Runtime,
}

impl Node<'_> {
    fn ask(&mut self, path: &str) -> Result<Response, Silence> {
        let roster = self.credential.roster();
        self.get(path).or_else(|error| {
            // This also updates the roster: the node may be new, or have another key or address.
            let status =
                Client::new(self.common).and_then(|mut it| it.call_within(&routes::STATUS, &(), lan::FULL));
            let again = if self.credential.roster() == roster { Err(error) } else { self.get(path) };
            again.map_err(|error| Silence { error, machines: status.ok().map(|status| status.machines) })
        })
    }

    fn query_status(&mut self) -> Option<Status> {
        let response = self.get("/status").ok()?;
        let member = self.credential.roster()?.nodes.into_iter().find(|member| member.name == *self.name)?;
        lan::verify_status(&self.credential, &member, &response)
    }

    fn get(&mut self, path: &str) -> anyhow::Result<Response> {
        // The agent closes each connection after a minute, even in the middle of a request.
        if let Some(Ok(response)) =
            self.http.as_mut().map(|http| self.runtime.block_on(http.get(path, LIMIT)))
        {
            return Ok(response);
        }
        self.http = None;
        let http = self.runtime.block_on(self.connect())?;
        Ok(self.runtime.block_on(self.http.insert(http).get(path, LIMIT))?)
    }

    /// Tries the address in the roster, then searches the LAN.
    async fn connect(&self) -> anyhow::Result<Http> {
        let (credential, roster) = (&self.credential, self.credential.known_roster()?);
        let member = roster.nodes.iter().find(|member| member.name == *self.name);
        let member = member.context("this host knows no admitted node of that name")?;
        let identity = Identity::operator(credential.trust.cluster, &credential.key)?;
        let open = async |at: SocketAddr| -> anyhow::Result<Http> {
            let mut http = lan::http(&identity, credential, member, at)?;
            http.open(lan::FULL).await?;
            Ok(http)
        };
        let known = match member.address {
            Some(address) => open((address, PORT).into()).await,
            None => Err(anyhow!("its address is not known")),
        };
        if known.is_err()
            && let Some(at) = lan::find(credential, &roster, member).await?
        {
            return open(at).await;
        }
        known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_its_cause_and_exit_code() {
        for (status, code, words) in
            [(403, Code::Denied, "says: no\u{fffd}[2J"), (503, Code::Failed, "says: no")]
        {
            let failure =
                refused(&"one".parse().unwrap(), &Response { status, body: b"no\x1b[2J\n".to_vec() });
            assert_eq!(failure.code, code);
            assert!(failure.into_error().to_string().contains(words), "{status}");
        }
    }
}
