//! `muster support-bundle`: collects facts from the provisioner, the LAN and the nodes. It
//! continues if some do not answer.

use crate::api::history::BootLine;
use crate::api::route::Route;
use crate::api::routes;
use crate::api::status::{ClusterStatus, MachinePart};
use crate::bundle::{Bundle, capture, config as config_file, test_place};
use crate::cli::clients::credential::Credential;
use crate::cli::clients::lan;
use crate::cli::clients::provisioner::Client;
use crate::cli::clock::now_unix_ms;
use crate::cli::operations::host_checks;
use crate::cli::options::{Common, duration};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::config::checked::Config;
use crate::context::Now;
use crate::core::Core;
use crate::serve::run::core;
use crate::store::state_dir::StateDir;
use crate::{config, serve};
use clap::Args;
use muster_protocol::roster::Member;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

#[derive(Debug, Args)]
pub(crate) struct BundleArgs {
    /// The file to write [default: muster-support-TIME.tar.zst here]
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// First capture network boot packets for this long, such as 5m; boot the machine during that time
    #[arg(long, value_name = "TIME", value_parser = duration::parse_capture)]
    capture: Option<u64>,
}

/// The agent needs some time to read its journal.
const LOG: Duration = Duration::from_secs(15);

const README: &str = "\
A Muster support bundle. It contains no secrets, but it names your machines: host names, addresses, MAC
addresses and serial numbers. Review it before you share it.

versions.json       what runs here
cluster.toml        only keys that hold no secrets
doctor.txt          what `muster doctor` says
boots.txt           the last network boots, packet by packet (UTC)
boots.pcap          recorded packets, with --capture
status.json         every machine, as the provisioner sees it
lan.json            every machine, as its own agent reports it
nodes/NAME.json     why a machine does not boot, and its last events
nodes/NAME.log      the last lines of its log
events.json, plan.json, images.json, unknown-machines.json
serve.log           the log of `muster serve`, if systemd runs it
missing.txt         what could not be collected, and why
";

pub(crate) fn run(common: &Common, args: &BundleArgs) -> Result<(), Failure> {
    let path = config::find(common.config.as_deref())?;
    let name = format!("muster-support-{}", print::date(now_unix_ms()).replace([' ', ':'], "-"));
    let output = args.output.clone().unwrap_or_else(|| PathBuf::from(format!("{name}.tar.zst")));
    test_place(&output)?;
    let mut bundle = Bundle::new(&name);
    bundle.text("README.txt", README);
    bundle.json("versions.json", &versions());
    add_config(&mut bundle, &path);
    match config::load(&path) {
        Ok(config) => add_all(&mut bundle, common, args, &config),
        // The error would show a line of the file, which may contain a secret.
        Err(_) => bundle.missing("everything else", &"cluster.toml has errors; `muster check` shows them"),
    }
    bundle.write(&output)?;
    print::out(&format!("{}\n", output.display()))?;
    print::note("it holds no keys or tokens, but names and addresses of your machines: see README.txt in it");
    Ok(())
}

fn add_config(bundle: &mut Bundle, path: &Path) {
    match config::text::read_config(path).map(|text| config_file::without_secrets(&text)) {
        Ok(Some(text)) => bundle.text("cluster.toml", &text),
        Ok(None) => bundle.missing("cluster.toml", &"it is not valid TOML"),
        Err(error) => bundle.missing("cluster.toml", &error),
    }
}

fn add_all(bundle: &mut Bundle, common: &Common, args: &BundleArgs, config: &Config) {
    if let Some(seconds) = args.capture {
        let interface = &config.provisioner.interface;
        let time =
            if seconds.is_multiple_of(60) { format!("{} min", seconds / 60) } else { format!("{seconds} s") };
        print::note(&format!("recording network boots on {interface} for {time}: start the machine now"));
        match capture::record(interface, Duration::from_secs(seconds)) {
            Ok(packets) => bundle.packets("boots.pcap", packets),
            Err(error) => bundle.missing("boots.pcap", &error),
        }
    }
    // Must run before the store is opened below, because it opens the store itself.
    bundle.text("doctor.txt", &host_checks::format_report(&host_checks::check_host(common, config)));
    add_provisioner(bundle, common, config);
    if let Err(error) = add_nodes(bundle, common) {
        bundle.missing("lan.json and the nodes' logs", &format!("{error:#}"));
    }
    match Command::new("journalctl")
        .args(["-q", "-u", "muster", "-n", "5000", "--no-pager", "-o", "short-iso"])
        .output()
    {
        Ok(output) if !output.stdout.is_empty() => {
            bundle.text("serve.log", &String::from_utf8_lossy(&output.stdout))
        }
        Ok(_) | Err(_) => bundle.missing("serve.log", &"no journal of a unit `muster` on this machine"),
    }
}

/// The running provisioner, or its store if none runs.
enum Provisioner {
    Service(Box<Client>),
    Store(Box<Core>),
}

impl Provisioner {
    fn open(common: &Common, config: &Config) -> Result<Self, Failure> {
        match core(config.clone(), &StateDir::new(&common.state)) {
            Ok(core) => Ok(Self::Store(Box::new(core))),
            Err(_) => Ok(Self::Service(Box::new(Client::new(common)?))),
        }
    }

    fn get<R>(&mut self, route: Route<(), R>) -> anyhow::Result<Value> {
        match self {
            Self::Service(client) => client.get(route.untyped()).map_err(Failure::into_error),
            Self::Store(core) => {
                let now = Now { mono_ms: 0, unix_ms: now_unix_ms(), clock: false };
                let body = serve::api::read(core, now, &route.path)?;
                Ok(serde_json::from_slice(&body)?)
            }
        }
    }
}

fn add_provisioner(bundle: &mut Bundle, common: &Common, config: &Config) {
    let opened = Provisioner::open(common, config).map_err(Failure::into_error);
    // If it does not answer, it is not asked again, because each question may take long.
    let asked = opened.and_then(|mut source| source.get(routes::STATUS).map(|status| (source, status)));
    let (mut source, status) = match asked {
        Ok(answered) => answered,
        Err(why) => return bundle.missing("everything that the provisioner knows", &why),
    };
    bundle.json("status.json", &status);
    bundle.answer("events.json", source.get(routes::EVENTS));
    bundle.answer("plan.json", source.get(routes::PLAN));
    bundle.answer("images.json", source.get(routes::IMAGES));
    bundle.answer("unknown-machines.json", source.get(routes::SEEN));
    match source.get(routes::BOOTS).map(serde_json::from_value::<Vec<BootLine>>) {
        Ok(Ok(lines)) => bundle.text("boots.txt", &boots(&lines)),
        Ok(Err(error)) => bundle.missing("boots.txt", &error),
        Err(why) => bundle.missing("boots.txt", &why),
    }
    for machine in &config.machines {
        let answer = source.get(routes::EXPLAIN.at(&machine.name));
        bundle.answer(&format!("nodes/{}.json", machine.name), answer);
    }
}

fn boots(lines: &[BootLine]) -> String {
    let row = |line: &BootLine| {
        let times = if line.times > 1 { format!("{} times", line.times) } else { String::new() };
        let mac = line.mac.clone().unwrap_or_default();
        [print::date(line.at_unix_ms), line.from.clone(), mac, line.what.clone(), times]
    };
    print::table(&["WHEN (UTC)", "FROM", "MAC", "WHAT", ""], lines.iter().map(row))
}

fn add_nodes(bundle: &mut Bundle, common: &Common) -> anyhow::Result<()> {
    let credential = Credential::load(common).map_err(Failure::into_error)?;
    let roster = credential.known_roster()?;
    let status: ClusterStatus = lan::status(&credential, &roster, true, lan::ROUNDS)?;
    bundle.json("lan.json", &status);
    let silent = |member: &&Member| {
        let part = status.machines.iter().find(|part| part.name == member.name.as_str());
        part.is_none_or(MachinePart::is_silent)
    };
    for member in roster.nodes.iter().filter(|member| !silent(member)) {
        let name = format!("nodes/{}.log", member.name);
        match lan::get(&credential, &roster, member, "/log", LOG) {
            Ok(Some(answer)) if answer.status == 200 => {
                bundle.text(&name, &String::from_utf8_lossy(&answer.body))
            }
            Ok(Some(answer)) => bundle.missing(&name, &String::from_utf8_lossy(&answer.body).trim()),
            Ok(None) => bundle.missing(&name, &"the node stopped answering"),
            Err(error) => bundle.missing(&name, &format!("{error:#}")),
        }
    }
    Ok(())
}

fn versions() -> Value {
    let line = |path: &str| std::fs::read_to_string(path).unwrap_or_default().trim().to_string();
    let system = line("/etc/os-release");
    let system = system.lines().find_map(|line| line.strip_prefix("PRETTY_NAME=")).unwrap_or_default();
    json!({
        "muster": env!("CARGO_PKG_VERSION"),
        "architecture": std::env::consts::ARCH,
        "kernel": line("/proc/sys/kernel/osrelease"),
        "system": system.trim_matches('"'),
        "made": print::date(now_unix_ms()),
    })
}
