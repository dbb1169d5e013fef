//! The service restarts at a prompt of each command, and the discovery window closes under the table. In `make soak`, the
//! operator also needs 70 s for every answer, which is longer than the service keeps a connection.

use super::{WINDOWS, add_machines, install_on_provisioner, muster_command};
use nix::sys::signal::SIGKILL;
use rig::cluster::{Cluster, Mode};
use rig::config::K3S;
use rig::dialogue::{Answers, POWER_ON, Shown, TABLE, converse};
use rig::terminal::Terminal;
use std::time::Duration;

const WORKER: &str = "kitchen";
const CHANGED: &str = "This has changed while the question was open";
const YES: (&str, &str) = ("Continue?", "y");

#[test]
#[ignore = "slow; needs machines, sfdisk"]
fn no_answer_is_lost_and_none_is_used_for_another_plan() {
    Mode::Light.requirements().unwrap();
    let mut cluster = Cluster::temporary();
    add_machines(&mut cluster, None);
    let _mirror = install_on_provisioner(&cluster, K3S);
    install(&cluster);
    apply(&cluster);
    reinstall(&cluster);
    restore(&cluster);
}

fn install(cluster: &Cluster) {
    let pcs = [cluster.machine(1), cluster.machine(WINDOWS)];
    let mut has_closed = false;
    let answers = [(TABLE, "2 name kitchen")];
    let screen = run_slowly(cluster, &["up", "--no-kata"], &answers, |shown| match shown {
        Shown::Question(question) if question.starts_with("DHCP range") => restart_service(cluster),
        Shown::Question(question) if question.starts_with("Type \"erase") && !has_closed => {
            has_closed = true;
            cluster.provisioner.must(&["discovery", "close"]);
            // A container has no other OS, so it would start the boot image again.
            for pc in pcs {
                cluster.wait("the PC is dismissed", || pc.count("agent.log", "not marked for install") > 0);
                pc.power_off();
            }
            restart_service(cluster);
        }
        Shown::Line(line) if line.starts_with("Let them boot from the network again") => {
            for pc in pcs {
                pc.netboot();
                pc.power_on();
            }
        }
        Shown::Question(_) | Shown::Line(_) => {}
    });
    assert_eq!(screen.matches("DHCP range, such as").count(), 1);
    assert_eq!(screen.matches("Does the screen of").count(), 2, "both have new keys");
    assert_eq!(screen.matches("to erase it, or").count(), 2, "Windows has run since the first answer");
    assert!(cluster.provisioner.status().is_ready(WORKER));
}

fn apply(cluster: &Cluster) {
    let set_time_server =
        |server: &str| cluster.provisioner.edit(|config| config.set("network", "ntp", vec![server]));
    set_time_server("10.77.0.2");
    let mut is_first = true;
    let screen = run_slowly(cluster, &["apply"], &[YES, YES], |shown| {
        if matches!(shown, Shown::Question(_)) && std::mem::take(&mut is_first) {
            set_time_server("10.77.0.3");
            restart_service(cluster);
        }
    });
    assert!(screen.split_once(CHANGED).is_some_and(|(_, second)| second.contains("10.77.0.3")));
    assert_eq!(cluster.provisioner.json(&["apply", "--plan", "-o", "json"])["edits"], serde_json::json!([]));
}

/// A colleague reinstalls the node first. The first answer must not erase that install.
fn reinstall(cluster: &Cluster) {
    cluster.settle();
    let mut installs_at_prompts = Vec::new();
    run_slowly(cluster, &["node", "reinstall", WORKER, "--wait"], &[YES, YES], |shown| {
        let Shown::Question(_) = shown else { return };
        installs_at_prompts.push(cluster.machine(WINDOWS).installs());
        if installs_at_prompts.len() == 1 {
            cluster.provisioner.must(&["node", "reinstall", WORKER, "--wait", "--yes"]);
            cluster.settle();
        } else {
            restart_service(cluster);
        }
    });
    assert_eq!((installs_at_prompts, cluster.machine(WINDOWS).installs()), (vec![1, 2], 3));
}

fn restore(cluster: &Cluster) {
    let muster = &cluster.provisioner;
    cluster.wait("the worker has a snapshot", || {
        let listed = muster.check(&["cluster", "snapshots"], rig::wait::LIMIT);
        listed.is_ok_and(|listed| !listed.stdout.contains(" -"))
    });
    let server = cluster.machine(1);
    server.power_off();
    server.empty_disk();
    let key = muster.state("keys/recovery.key");
    let command = ["cluster", "restore", "--recovery-key", key.to_str().unwrap()];
    let screen = run_slowly(cluster, &command, &[("a mistake here", "home")], |shown| {
        if matches!(shown, Shown::Question(_)) {
            restart_service(cluster);
        }
    });
    assert!(!screen.contains(CHANGED));
    server.power_on();
    cluster.settle();
    assert_eq!(server.installs(), 2);
}

/// Runs a command that must succeed, and returns its screen. `meanwhile` runs right before each answer.
fn run_slowly(
    cluster: &Cluster,
    args: &[&str],
    answers: Answers<'_>,
    mut meanwhile: impl FnMut(Shown<'_>),
) -> String {
    let terminal = Terminal::start(muster_command(cluster, args)).unwrap();
    let ended = converse(cluster, &terminal, &[1, WINDOWS], answers, |shown| {
        if rig::is_soak() && matches!(shown, Shown::Question(_) | Shown::Line(POWER_ON)) {
            netns::stop::pause(Duration::from_secs(70)).unwrap();
        }
        meanwhile(shown);
        false
    });
    let screen = terminal.lines().join("\n");
    cluster.note(&format!("muster {}\n{screen}", args.join(" ")));
    assert_eq!(ended.unwrap(), Some(0));
    screen
}

fn restart_service(cluster: &Cluster) {
    cluster.provisioner.kill();
    cluster.provisioner.end_background_service(SIGKILL);
    cluster.provisioner.serve();
}
