//! Tests what `muster status` and other commands say without being asked, with a running `muster serve`.

use crate::support::api::hello;
use crate::support::home::{Home, ask, config};
use crate::support::lan::QuietLan;
use crate::support::pxe::{self, Rom};
use muster_protocol::dhcp::MessageType;
use muster_protocol::hello::Answer;
use muster_protocol::ids::Mac;
use rig::child::Child;
use rig::wait::wait;
use std::fs;
use std::time::Duration;

#[test]
fn edits_that_are_not_applied_are_mentioned() {
    let Some(lan) = QuietLan::with(&[]) else { return };
    let (host, applied) = (lan.provisioner(), config("lab"));
    let home = Home::new(&applied);
    let service = home.serve(host);
    let (file, edited) = (home.path("cluster.toml"), format!("{applied}labels = {{ a = 'b', c = 'd' }}\n"));
    let warning = || {
        let status: serde_json::Value = service.json(&["status", "--cluster", "lab", "-o", "json"]);
        status["unapplied"]["warning"].as_str().unwrap_or_default().to_owned()
    };
    let two = "cluster.toml has 2 changes that are not applied";
    for (text, words) in [
        (format!("# a comment\n\n{}", applied.replace('"', "'").replace('\n', "\r\n")), ""),
        (edited.clone(), two),
        (applied.replace("\"local\"", "\"ntp\""), "1 change that is not applied (hint: restart muster serve"),
        (format!("{applied}taints = ['node.kubernetes.io/unschedulable:NoSchedule']"), "cannot be applied: "),
        (applied.replace("role", "rolle"), "is invalid: unknown key `rolle`"),
        (format!("{applied}[[oops"), "is invalid"),
        (edited.replace("\"lab\"", "\"other\""), ""),
        (format!("{}[[oops", config("other")), ""),
    ] {
        fs::write(&file, &text).unwrap();
        let said = warning();
        assert!(said.contains(words) && said.lines().count() == words.lines().count(), "{text}: {said}");
    }
    fs::remove_file(&file).unwrap();
    assert_eq!(warning(), "");

    let log = home.path("watch.log");
    let _watch = Child::start("watch", service.muster(&["status", "--watch"]), &log).unwrap();
    let shows = |words: &str| fs::read_to_string(&log).unwrap().contains(words);
    wait("it shows the status", || shows("cluster lab"));
    fs::write(&file, &edited).unwrap();
    wait("it shows the edit", || shows(&format!("{two} (hint: muster apply)\n")));
    let mentions = |command: &str| {
        let output = home.on(host, &[command]);
        let said = output.stdout + &output.stderr;
        assert!(said.contains(two), "{command}: {said}");
    };
    ["check", "plan", "doctor"].into_iter().for_each(mentions);
    service.stop();
    mentions("doctor");
    let _service = home.serve(host);
    service.must(&["apply", "--yes"]);
    assert_eq!(warning(), "");
}

#[test]
fn machines_that_get_no_boot_answer_are_mentioned() {
    let Some(lan) = QuietLan::with(&[]) else { return };
    let home = Home::new(&config("lab"));
    let (service, machine) = (home.serve(lan.provisioner()), lan.add_host(99));
    let discover = |n| Rom::edk2(Mac([2, 0, 0, 0, 0, n])).packet(MessageType::Discover).encode();
    wait("both are mentioned", || {
        pxe::broadcast(&machine, vec![discover(1), discover(9), discover(9)], Duration::from_millis(100));
        let text = service.status_text();
        text.contains("no boot answer: there is no boot image for x86_64")
            && text.contains("\n1 unknown machine asked to boot: 02:00:00:00:00:09 (hint: ")
    });
    let log = fs::read_to_string(service.serve_log()).unwrap();
    assert_eq!(log.matches("an unknown machine is trying to boot").count(), 1, "{log}");
}

#[test]
fn the_log_of_a_machine_without_a_journal_is_its_events_or_an_error() {
    let Some(lan) = QuietLan::with(&[]) else { return };
    let (host, home) = (lan.provisioner(), Home::new(&config("lab")));
    let service = home.serve(host);
    let logs = |args: &[&str], code, words: &str| {
        let output = home.on(host, &[&["node", "logs"], args].concat());
        assert!(output.code == Some(code) && output.stderr.contains(words), "{args:?}: {}", output.stderr);
        output.stdout
    };
    logs(&["nobody"], 3, "no machine `nobody`");
    logs(&["one"], 5, "the agent of `one` does not answer");
    let _wait: Answer = ask(&lan.add_host(99), &service.trust(), "/agent/hello", &hello(1, 1));
    assert_eq!(logs(&["one", "-n", "1"], 0, "runs the installer").lines().count(), 1);
    logs(&["one", "-u", "kernel"], 1, "has no journal");
}
