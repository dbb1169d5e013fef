//! A LAN for somebody who follows the README's first steps: `newcomer.sh` types them at the provisioner, which is a clean
//! Debian. The machines are containers, and are switched on when the README says so.
//!
//!     newcomer SYSTEM FOLDER RELEASES      what is in FOLDER: see `newcomer.sh`; `muster fetch` downloads RELEASES
//!
//! Start it with `scripts/first-steps.sh`.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use rig::cluster::Cluster;
use rig::config::Config;
use rig::container::Disk;
use rig::{or_panic, programs};
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::sync::Arc;
use std::thread;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clean-root.sh");
const STEPS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/newcomer.sh");
/// In the README's comment to a command.
const POWER_ON: &str = "power on the machines";

fn main() -> ExitCode {
    let args: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let [system, given, releases] = &args[..] else {
        eprintln!("usage: newcomer SYSTEM FOLDER RELEASES");
        return ExitCode::from(2);
    };
    let dir = programs::temporary_dir();
    // The README's commands bring their own `muster`.
    let mut cluster = or_panic(Cluster::open(dir.path(), "/bin/false".as_ref()));
    or_panic(cluster.lan.start_dhcp(&[]));
    let mut config = or_panic(Config::read(&given.join("cluster.toml")));
    config
        .machines()
        .retain(|machine| machine.get("install").is_some_and(|install| install.as_str() == Some("auto")));
    for declared in config.declared() {
        or_panic(cluster.add_container(&declared, Disk::Blank)).agent = given.join("muster-agent");
    }
    let cluster = Arc::new(cluster);

    let provisioner = cluster.lan.provisioner();
    let mut github = provisioner.command("python3");
    github.args(["-m", "http.server", "--bind", "127.0.0.1", "8000", "--directory"]).arg(releases);
    let mut github = github.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let mut steps = provisioner.command(SCRIPT);
    let mut steps = steps.arg(system).arg(STEPS).arg(given).stdout(Stdio::piped()).spawn().unwrap();
    for line in BufReader::new(steps.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        println!("{line}");
        if line.contains(POWER_ON) {
            for at in 0..cluster.containers.len() {
                let cluster = cluster.clone();
                thread::spawn(move || {
                    cluster.containers[at].netboot();
                    cluster.containers[at].power_on();
                });
            }
        }
    }
    let done = steps.wait().unwrap().success();
    github.kill().unwrap();
    github.wait().unwrap();
    if done {
        return ExitCode::SUCCESS;
    }
    cluster.containers.iter().for_each(|machine| eprint!("{}", machine.logs()));
    ExitCode::FAILURE
}
