//! Steps that check `muster node logs` with a node's real journald.
//!
//! In a container, the agent and k3s write to files. So these steps add entries to the journal, as root may for any unit.

use nix::sys::signal::Signal;
use rig::child::Child;
use rig::cluster::Cluster;
use rig::container::Container;
use rig::wait::LIMIT;
use std::fs;
use std::io::{BufRead, BufReader};

/// Returns when the entries are on the disk.
fn write(machine: &Container, unit: &str, words: &str) {
    machine.run(&format!(
        "for word in {words}; do
            printf 'OBJECT_SYSTEMD_UNIT={unit}.service\\nSYSLOG_IDENTIFIER=test\\nMESSAGE=%b\\n' \"$word\" | logger --journald
        done; journalctl --sync"
    ));
}

fn written(log: &str) -> Vec<&str> {
    log.lines().filter_map(|line| Some(line.split_once(" test: ")?.1)).collect()
}

/// `restart` returns when the machine is ready again.
pub(crate) fn are_followed_across(cluster: &Cluster, machine: &Container, restart: impl FnOnce()) {
    let logs = |options: &[&'static str]| [&["node", "logs", machine.name.as_str()], options].concat();
    let print = |options| cluster.provisioner.check(&logs(options), LIMIT).unwrap().stdout;
    write(machine, "muster-agent", r"one 'token=abc' '\033[2J'");
    // These need more than one page.
    write(machine, "k3s", "$(seq 1 40 | sed \"s/$/.$(head -c 30000 /dev/zero | tr '\\0' x)/\")");
    cluster.provisioner.stop();
    assert_eq!(written(&print(&["-n", "2"])), ["token=(left out)", "\u{fffd}[2J"]);
    let long = print(&["--unit", "k3s"]);
    let numbers: Vec<u32> =
        written(&long).iter().map(|it| it.trim_end_matches(['.', 'x']).parse().unwrap()).collect();
    assert_eq!(numbers, Vec::from_iter(1..=40));
    assert_eq!(written(&print(&["--unit", "kernel"])), [""; 0]);
    cluster.provisioner.serve();

    let (file, errors) = (cluster.dir.join("followed.log"), cluster.dir.join("piped.log"));
    let follow = || {
        // If the tests run as a background job, their children inherit that SIGINT is ignored.
        let mut command = cluster.provisioner.command("env");
        command.args(["--default-signal=INT", "muster"]).args(logs(&["--follow"]));
        command
    };
    let (piped, output) = Child::start_piped("logs", follow(), &errors).unwrap();
    assert!(BufReader::new(output).lines().any(|line| line.unwrap().ends_with("[2J")));
    assert!(piped.wait(LIMIT).unwrap().unwrap().success(), "a closed pipe ends it");
    assert_eq!(fs::read_to_string(&errors).unwrap(), "");

    let follower = Child::start("logs", follow(), &file).unwrap();
    let followed = || fs::read_to_string(&file).unwrap();
    cluster.wait("it prints the last lines", || written(&followed()).len() >= 3);
    write(machine, "muster-agent", "before");
    restart();
    write(machine, "muster-agent", "after");
    cluster.wait("it prints the new lines", || written(&followed()).contains(&"after"));
    let text = followed();
    assert_eq!(written(&text), ["one", "token=(left out)", "\u{fffd}[2J", "before", "after"], "{text}");
    assert!(text.contains("\n-- reboot --\n") && !text.contains("missing"), "{text}");
    follower.signal(Signal::SIGINT);
    assert!(follower.wait(LIMIT).unwrap().is_some());
}
