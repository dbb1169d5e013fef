//! Sends the agent to a machine that keeps its own system, admits its key, and
//! waits until it is ready.
//!
//! Every step can be repeated, so the same command continues after an interruption. A newer
//! muster sends a newer agent.

/// Decides whether Traefik takes ports of the machine.
mod ingress;
/// Declares a machine that is not in cluster.toml.
mod undeclared;

use super::image_build::parts;
use super::{progress, readopt};
use crate::api::admission::Approve;
use crate::api::routes;
use crate::api::status::{MachinePart, MachineState};
use crate::cli::clients::provisioner::Client;
use crate::cli::clients::ssh::Remote;
use crate::cli::clock::pause;
use crate::cli::options::{Common, duration};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::interrupt::explain_on_interrupt;
use crate::cli::terminal::print;
use crate::config::checked::Config;
use crate::machines::proposal::table::Hardware;
use anyhow::{Context, bail};
use clap::Args;
use muster_protocol::ids::{Arch, NodeName, Role};
use muster_protocol::k3s::networks::{self, PODS, SERVICES};
use muster_protocol::keys::Fingerprint;
use muster_protocol::status::State;
use muster_protocol::wire;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::ControlFlow::{Break, Continue};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use undeclared::Undeclared;

#[derive(Debug, Args)]
pub(crate) struct AdoptArgs {
    /// The machine's name. If it is not in cluster.toml, it is added there
    pub(crate) name: NodeName,
    /// Where `ssh` reaches the machine; a user other than root needs `sudo`
    #[arg(long, value_name = "USER@HOST")]
    pub(crate) ssh: String,
    /// The role of a machine that is not in cluster.toml yet: worker or server [default: worker]
    #[arg(long)]
    role: Option<Role>,
    /// Write sandbox = true into its new entry, so that it gets Kata Containers whatever its class
    #[arg(long)]
    sandbox: bool,
    /// Its SSH port
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// The directory with muster-agent-ARCH [default: beside this program, then /usr/local/lib/muster and /usr/lib/muster]
    #[arg(long, value_name = "DIR")]
    parts: Option<PathBuf>,
    /// Stop waiting for the node to be ready after this time; it continues to join
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = duration::parse_wait)]
    pub(crate) timeout: u64,
    /// Do not ask
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Only list what adoption changes on the machine
    #[arg(long)]
    pub(crate) plan: bool,
    /// Whether the agent prints a summary in place of that list.
    #[arg(skip)]
    is_brief: bool,
}

/// The agent needs some seconds to find the provisioner.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(120);
/// A node that was ready before may be degraded for some seconds, while its agent restarts.
const DEGRADED_GRACE: Duration = Duration::from_secs(30);
/// Where the agent is on an adopted machine.
const AGENT: &str = "/var/lib/muster/bin/muster-agent";

/// Reads what `muster up` shows of a machine, and changes nothing there.
pub(crate) fn probe_hardware(config: &Config, client: &Client, ssh: &Remote) -> anyhow::Result<Hardware> {
    undeclared::read_hardware(config, client, ssh, Host::ask(ssh)?.arch)
}

/// Adopts a declared machine for `muster up`, and returns once its key is admitted. With `yes`, the agent does not ask.
pub(crate) fn begin_adoption(
    common: &Common,
    client: &mut Client,
    ssh: Remote,
    name: &NodeName,
    yes: bool,
) -> Result<(), Failure> {
    let args = AdoptArgs {
        name: name.clone(),
        ssh: ssh.target().into(),
        role: None,
        sandbox: false,
        port: None,
        parts: None,
        timeout: 0,
        yes,
        plan: false,
        is_brief: true,
    };
    print::note(&format!("To list the paths: muster adopt {name} --ssh {} --plan", args.ssh));
    install_agent(common, client, &args, || Ok(ssh)).map(drop)
}

/// Installs the agent and admits its key. Returns the machine if it had to be declared.
/// With `--plan`, it ends after the agent has printed its list.
pub(crate) fn install_agent(
    common: &Common,
    client: &mut Client,
    args: &AdoptArgs,
    connect: impl FnOnce() -> anyhow::Result<Remote>,
) -> Result<Option<Undeclared>, Failure> {
    let name = &args.name;
    if !args.plan {
        readopt::finish_removal(client, name)?;
    }
    let status = client.get(routes::STATUS)?;
    let declared = status.machines.iter().find(|machine| machine.name == name.as_str());
    if declared.is_some_and(|machine| !machine.keeps_system) {
        let hint = format!("hint: write os = \"keep\" for {name} in cluster.toml, then muster apply");
        return Err(Code::Usage.because(format!("`{name}` is declared to run Muster's OS\n{hint}")));
    }
    if let Some(role) = args.role.filter(|role| declared.is_some_and(|it| it.role != Some((*role).into()))) {
        let hint = "hint: leave out --role, or change `role` in cluster.toml and run muster apply";
        return Err(Code::Usage.because(format!("`{name}` is declared, but not as a {role}\n{hint}")));
    }
    if args.sandbox && declared.is_some() {
        print::note(&format!("note: `{name}` is declared, so `sandbox` in its entry decides, not --sandbox"));
    }
    let ssh = connect()?;
    let host = Host::ask(&ssh)?;
    declared.map(|machine| host.is_declared_as(machine, ssh.target())).transpose()?;
    let agent = parts::agent(args.parts.as_deref(), host.arch)?;
    let agent = std::fs::read(&agent).with_context(|| format!("reading {}", agent.display()))?;
    let new = (name, args.role.unwrap_or(Role::Worker), host.arch);
    let new = declared
        .is_none()
        .then(|| Undeclared::propose(common, client, &ssh, new, args.sandbox))
        .transpose()?;
    let old_node = declared.filter(|machine| machine.is_admitted && status.cluster.is_up());
    let has_fresh_os = old_node.map_or(Ok(false), |node| lacks_key_of(&ssh, node))?;
    if has_fresh_os {
        readopt::plan_removal(client, name, ssh.target())?;
    }

    print::note(&format!("sending the agent for {} to {}", host.arch, ssh.target()));
    let trust = wire::encode(&client.credential().trust);
    let networks = networks(&status.cluster.networks);
    let mode = if args.plan { Some("--plan") } else { args.yes.then_some("--yes") };
    let options = [provisioner(client.at(), host.operator), networks, mode.map(Into::into)];
    let taints = declared.map(|machine| &*machine.taints).or(new.as_ref().map(Undeclared::taints));
    let ingress = ingress::describe_ingress(&status, name.as_str(), taints.unwrap_or_default());
    run_agent(
        &ssh,
        host.is_root,
        &agent,
        &trust,
        &format!("MUSTER_INGRESS={ingress} MUSTER_BRIEF={}", args.is_brief),
        &options.into_iter().flatten().collect::<Vec<_>>(),
    )?;
    if args.plan {
        return Ok(None);
    }

    let _interrupt = explain_on_interrupt(format!(
        "the agent keeps running on {name}\nhint: the same command continues; after that, muster node remove {name} undoes it"
    ));
    new.iter().try_for_each(|new| new.declare(common, client))?;
    let key = key(&ssh)?;
    if has_fresh_os {
        readopt::remove_old_node(client, name, key)?;
    }
    admit(client, &ssh, name, key)?;
    Ok(new)
}

/// Whether the host has no agent, or one with another key. An agent that is only stopped shows no key.
fn lacks_key_of(ssh: &Remote, node: &MachinePart) -> anyhow::Result<bool> {
    let has_agent = !ssh.output(&format!("ls {AGENT} 2>/dev/null; true"))?.trim().is_empty();
    Ok(!has_agent || agent_key(ssh, AGENT)?.is_some_and(|key| Some(key) != node.key))
}

/// Runs `muster-agent adopt` on the machine. Nothing of it stays there if it fails.
fn run_agent(
    ssh: &Remote,
    is_root: bool,
    agent: &[u8],
    trust: &[u8],
    variables: &str,
    options: &[String],
) -> anyhow::Result<()> {
    // A user can write to /tmp, but programs may be forbidden there. They must be allowed in /var/lib, where the agent
    // will be.
    let (sent, run) = (format!("/tmp/muster-{}", ssh.id()), format!("/var/lib/muster-{}", ssh.id()));
    let result = (|| {
        ssh.output(&format!("umask 077 && mkdir {sent}"))?;
        for (name, bytes) in [("muster-agent", agent), ("trust", trust)] {
            let (path, length) = (format!("{sent}/{name}"), bytes.len());
            // If the connection breaks, nobody else can clean up.
            let script =
                format!("cat >{path} && test $(wc -c <{path}) = {length} || {{ rm -r {sent}; exit 1; }}");
            ssh.send(&script, bytes)?;
        }
        let adopt = format!(
            "MUSTER_ADMITS=1 {variables} {run}/muster-agent adopt --trust {run}/trust {}",
            options.join(" ")
        );
        ssh.talk(
            if is_root { "sh" } else { "sudo sh" },
            &format!(
                "trap \"rm -rf {run} {sent}\" EXIT; trap \"exit 1\" HUP INT TERM; \
                 cp -r {sent} {run} && chmod 700 {run}/muster-agent && {adopt}"
            ),
        )
    })();
    // Without a password for `sudo`, that script has not run.
    let _gone = result.is_err().then(|| ssh.output(&format!("rm -rf {sent}")));
    result
}

/// What decides how the machine is adopted.
#[derive(Debug, PartialEq, Eq)]
struct Host {
    is_root: bool,
    arch: Arch,
    /// Where this SSH connection comes from, as the machine sees it.
    operator: Option<Ipv4Addr>,
    macs: Vec<String>,
}

impl Host {
    fn ask(ssh: &Remote) -> anyhow::Result<Self> {
        // Some virtual interfaces have no address that can be read.
        Self::read(&ssh.output(
            "id -u; uname -m; echo $SSH_CONNECTION; cat /sys/class/net/*/address 2>/dev/null; true",
        )?)
    }

    fn read(said: &str) -> anyhow::Result<Self> {
        let mut lines = said.lines().map(str::trim);
        let (user, arch) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
        let arch =
            arch.parse().with_context(|| format!("there is no agent for the architecture `{arch}`"))?;
        let operator = lines.next().and_then(|connection| connection.split(' ').next()?.parse().ok());
        let macs = lines.filter(|line| !line.is_empty()).map(str::to_lowercase).collect();
        Ok(Self { is_root: user == "0", arch, operator, macs })
    }

    /// Checks the MAC addresses, so that nobody adopts the wrong machine.
    fn is_declared_as(&self, machine: &MachinePart, target: &str) -> anyhow::Result<()> {
        if self.macs.iter().any(|mac| machine.macs.contains(mac)) {
            return Ok(());
        }
        let own: Vec<&str> =
            self.macs.iter().map(String::as_str).filter(|mac| *mac != "00:00:00:00:00:00").collect();
        bail!(
            "{target} is not `{}`: it has none of the MAC addresses in cluster.toml ({})\nhint: it has {}; if it is the right machine, correct `mac` and run muster apply",
            machine.name,
            machine.macs.join(", "),
            own.join(", ")
        )
    }
}

/// The agent's option with the provisioner's address, for networks that drop its broadcasts.
/// If the provisioner runs on this computer, that is where this SSH connection comes from.
fn provisioner(at: SocketAddr, operator: Option<Ipv4Addr>) -> Option<String> {
    let address = if at.ip().is_loopback() { operator?.into() } else { at.ip() };
    Some(format!("--provisioner {}", SocketAddr::new(address, at.port())))
}

/// The agent's option with the networks of pods and Services, which it names if the machine has a firewall. An older agent
/// does not know it, but then it knows the usual ones. The text becomes part of a command, so it is made anew.
fn networks(written: &[String]) -> Option<String> {
    let parsed = written.iter().filter_map(|text| networks::parse(text));
    let texts: Vec<String> = parsed.map(|(address, prefix)| format!("{address}/{prefix}")).collect();
    (!texts.is_empty() && texts != [PODS.1, SERVICES.1]).then(|| format!("--networks {}", texts.join(",")))
}

/// Asks the agent for its fingerprint over SSH, so that nobody has to compare it.
fn key(ssh: &Remote) -> anyhow::Result<Fingerprint> {
    let until = Instant::now() + FIRST_CONTACT_TIMEOUT;
    loop {
        // The service writes its status a moment after it has started.
        match agent_key(ssh, AGENT)? {
            Some(key) => return key.parse().context("the agent's status has no valid key"),
            None if Instant::now() < until => pause(),
            None => bail!(
                "the agent on {} does not run\nhint: `systemctl status muster-agent` there says why",
                ssh.target()
            ),
        }
    }
}

/// The fingerprint that the agent at this path shows. `None` if it does not run.
pub(crate) fn agent_key(ssh: &Remote, agent: &str) -> anyhow::Result<Option<String>> {
    let said = ssh.output(&format!("{agent} status || true"))?;
    let status: serde_json::Value = serde_json::from_str(&said).unwrap_or_default();
    Ok(status["key"].as_str().map(Into::into))
}

/// Approves this key as soon as the machine has sent it to the provisioner.
fn admit(client: &mut Client, ssh: &Remote, name: &NodeName, key: Fingerprint) -> Result<(), Failure> {
    let until = Instant::now() + FIRST_CONTACT_TIMEOUT;
    loop {
        let machine = client.machine(name)?;
        let text = key.to_string();
        let is_admitted = machine.key.as_ref() == Some(&text) && machine.is_admitted;
        if is_admitted || machine.pending.iter().any(|pending| pending.key == text) {
            // An open admission window admits it, too, but a server joins only with a key
            // that a person has approved.
            client.call(routes::APPROVE.at(name), &Approve { key, replace: false })?;
            if !is_admitted {
                print::note(&format!("key {key} is admitted as {name}"));
            }
            return Ok(());
        }
        if Instant::now() > until {
            let target = ssh.target();
            return Err(Code::TimedOut.because(format!("the agent on {target} has not reached the provisioner\nhint: `systemctl status muster-agent` there says why; a firewall must let 7480/udp in and 7480/tcp out")));
        }
        pause();
    }
}

/// Shows what the machine waits for, until it is ready. If it stays degraded, a person must help, for
/// example with the GPU's driver.
pub(crate) fn wait_until_ready(client: &mut Client, name: &NodeName, timeout_s: u64) -> Result<(), Failure> {
    let mut well = Instant::now();
    let continues = format!(
        "{name} is adopted, and continues to join\nhint: muster status --watch shows the progress; muster node remove {name} undoes it"
    );
    progress::wait(timeout_s, &continues, || {
        let machine = client.machine(name)?;
        if machine.state == MachineState::Reported(State::Ready) {
            return Ok(Break(format!("{name} is ready")));
        }
        let now = match (&machine.step, machine.conditions.most_relevant()) {
            (Some(step), _) => format!("installing {}", step.step),
            (None, Some(reason)) => reason.to_string(),
            (None, None) => machine.state.to_string(),
        };
        if machine.state != MachineState::Reported(State::Degraded) {
            well = Instant::now();
        }
        if well.elapsed() > DEGRADED_GRACE {
            print::note(&format!(
                "{name} is in the cluster, but degraded: {}",
                machine.conditions.to_lines().join("; ")
            ));
            return Err(Failure::findings());
        }
        Ok(Continue(format!("{name}: {now}")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_agent_is_told_of_unusual_networks() {
        let option =
            |written: &[&str]| networks(&written.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(option(&[PODS.1, SERVICES.1]), None);
        let other = option(&["10.52.0.0/16", "10.53.0.0/16"]);
        assert_eq!(other.as_deref(), Some("--networks 10.52.0.0/16,10.53.0.0/16"));
        assert_eq!(option(&["10.52.0.0/16; reboot"]), None);
    }

    #[test]
    fn a_provisioner_on_this_computer_has_the_address_that_the_machine_sees() {
        let said = |connection: &str| {
            let host = Host::read(&format!("0\nx86_64\n{connection}\n")).unwrap();
            provisioner(([127, 0, 0, 1], 7480).into(), host.operator)
        };
        assert_eq!(said("10.77.0.1 50000 10.77.0.21 22").as_deref(), Some("--provisioner 10.77.0.1:7480"));
        assert_eq!(said("fe80::1 50000 fe80::2 22"), None);
        let elsewhere = provisioner(([10, 77, 0, 1], 7480).into(), None);
        assert_eq!(elsewhere.as_deref(), Some("--provisioner 10.77.0.1:7480"));
    }

    #[test]
    #[ignore = "needs namespaces, dash"]
    fn the_agent_runs_with_bash_or_dash_a_greeting_and_no_programs_in_tmp() {
        run_agent_with_login_shells(&["bash", "dash"]);
    }

    #[test]
    #[ignore = "slow; needs namespaces, fish, tcsh, zsh"]
    fn the_agent_runs_with_other_login_shells() {
        run_agent_with_login_shells(&["fish", "tcsh", "zsh"]);
    }

    /// Runs the agent on this computer in place of the other one, with other folders as `/tmp` and `/var/lib`.
    fn run_agent_with_login_shells(shells: &[&str]) {
        assert!(nix::unistd::geteuid().is_root(), "mounting needs root");
        let folder = tempfile::tempdir_in("/var/tmp").unwrap();
        let path = |name: &str| folder.path().join(name);
        ["tmp", "lib", "bin"].iter().for_each(|name| std::fs::create_dir(path(name)).unwrap());
        let program = |name: &str, text: &str| {
            // A file that this process writes can be inherited by another test's child, and is then too busy to run.
            std::fs::write(path("script"), text).unwrap();
            netns::must(std::process::Command::new("install").args([path("script"), path(name)]));
        };
        std::fs::write(path("bashrc"), "echo -n Welcome to DGX Spark\ntrap 'echo Bye' EXIT\n").unwrap();
        program("bin/sudo", "#!/bin/sh\nexec \"$@\"\n");
        program(
            "ssh",
            &format!(
                "#!/bin/sh\nset -e\ncd {}\nwhile [ \"$1\" != -- ]; do shift; done\nshift 2\n\
                 [ $# = 1 ] || exit 0\n\
                 export PATH=$PWD/bin:$PATH BASH_ENV=$PWD/bashrc TMPDIR='/data/my tmp' SHELL=$(cat shell)\n\
                 exec unshare --mount --propagation private sh -c '\n\
                 mount --bind lib /var/lib; mount --bind tmp /tmp; mount -o remount,bind,noexec /tmp; exec $SHELL -c \"$0\"' \"$1\"\n",
                folder.path().display()
            ),
        );
        for shell in shells {
            std::fs::write(path("shell"), shell).unwrap();
            let ssh = Remote::with(path("ssh").into(), "spark", None).unwrap();
            assert_eq!(ssh.output("id -u; echo a  b").unwrap(), "0\na b\n", "{shell}");
            for (is_root, code) in [(true, 0), (false, 3)] {
                let agent =
                    format!("#!/bin/sh\necho $@ $(cat ${{0%/*}}/trust) >/var/lib/said; exit {code}\n");
                let done = run_agent(&ssh, is_root, agent.as_bytes(), b"trusted", "A=b", &["--yes".into()]);
                assert_eq!(done.is_ok(), code == 0, "{shell}: {done:?}");
                let said = std::fs::read_to_string(path("lib/said")).unwrap();
                assert!(
                    said.starts_with("adopt --trust /var/lib/muster-") && said.ends_with(" --yes trusted\n")
                );
                std::fs::remove_file(path("lib/said")).unwrap();
                let left = ["tmp", "lib"].map(|name| std::fs::read_dir(path(name)).unwrap().count());
                assert_eq!(left, [0, 0], "{shell}: something stays behind");
            }
        }
    }

    #[test]
    fn another_machine_than_the_declared_one_is_not_adopted() {
        let said = "1000\naarch64\n\n00:00:00:00:00:00\n52:54:00:00:00:21\n";
        let host = Host::read(said).unwrap();
        assert_eq!((host.is_root, host.arch), (false, Arch::Aarch64));
        let declared = |mac: &str| MachinePart {
            name: "dgx-spark-1".into(),
            macs: vec![mac.into()],
            ..MachinePart::default()
        };
        assert!(host.is_declared_as(&declared("52:54:00:00:00:21"), "x").is_ok());
        let refused = host.is_declared_as(&declared("52:54:00:00:00:22"), "root@x").unwrap_err().to_string();
        assert!(
            refused.contains("root@x is not `dgx-spark-1`")
                && refused.contains("hint: it has 52:54:00:00:00:21; "),
            "{refused}"
        );
        assert!(Host::read("0\nriscv64\n").is_err());
    }
}
