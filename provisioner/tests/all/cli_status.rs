//! Tests what `muster status` and other commands say without being asked, with a running `muster serve`.

use crate::support::api::hello;
use crate::support::home::{Home, ask, config};
use crate::support::lan::QuietLan;
use crate::support::pxe;
use muster::store::keys::read_online;
use muster_protocol::dhcp::MessageType;
use muster_protocol::hello::Answer;
use muster_protocol::ids::{Mac, Number, Role};
use muster_protocol::keys::SecretKey;
use muster_protocol::roster::{Member, Roster};
use muster_protocol::signed::Signed;
use muster_protocol::wire;
use rig::child::Child;
use rig::wait::wait;
use std::fs;
use std::time::Duration;

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn edits_that_are_not_applied_are_mentioned() {
    let lan = QuietLan::with(&[]);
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
    let shows = |words: &str| fs::read_to_string(&log).unwrap().replace("\n    ", " ").contains(words);
    wait("it shows the status", || shows("cluster lab"));
    fs::write(&file, &edited).unwrap();
    wait("it shows the edit", || shows(&format!("{two}\n  hint: muster apply\n")));
    let mentions = |command: &str| {
        let output = home.on(host, &[command]);
        let said = output.stdout + &output.stderr;
        assert!(said.contains(two), "{command}: {said}");
    };
    ["check", "plan", "doctor"].into_iter().for_each(mentions);
    assert_eq!(service.must(&["node", "disks"]), service.must(&["plan"]));
    service.stop();
    mentions("doctor");
    let _service = home.serve(host);
    service.must(&["apply", "--yes"]);
    assert_eq!(warning(), "");
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn machines_that_get_no_boot_answer_are_mentioned() {
    let lan = QuietLan::with(&[]);
    let home = Home::new(&config("lab"));
    let (service, machine) = (home.serve(lan.provisioner()), lan.add_host(99));
    let discover = |n| pxe::edk2(Mac([2, 0, 0, 0, 0, n]), MessageType::Discover).encode();
    wait("both are mentioned", || {
        pxe::broadcast(&machine, vec![discover(1), discover(9), discover(9)], Duration::from_millis(100));
        let text = service.status_text();
        text.contains("no boot answer: there is no boot image for x86_64")
            && text.contains("] 1 unknown machine asked to boot: 02:00:00:00:00:09\n  hint: ")
    });
    let log = fs::read_to_string(service.serve_log()).unwrap();
    assert_eq!(log.matches("an unknown machine is trying to boot").count(), 1, "{log}");
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn the_log_of_a_machine_without_a_journal_is_its_events_or_an_error() {
    let lan = QuietLan::with(&[]);
    let (host, home) = (lan.provisioner(), Home::new(&config("lab")));
    let service = home.serve(host);
    let logs = |args: &[&str], code, words: &str| {
        let output = home.on(host, &[&["node", "logs"], args].concat());
        assert!(output.code == Some(code) && output.stderr.contains(words), "{args:?}: {}", output.stderr);
        output.stdout
    };
    logs(&["nobody"], 3, "no machine `nobody`");
    logs(&["one"], 3, "`one` has not booted yet");
    let _wait: Answer = ask(&lan.add_host(99), &service.trust(), "/agent/hello", &hello(1, 1));
    assert_eq!(logs(&["one", "-n", "1"], 0, "runs the installer").lines().count(), 1);
    logs(&["one", "-u", "kernel"], 1, "has no journal");
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn nodes_and_their_snapshots_are_shown_without_the_provisioner() {
    let lan = QuietLan::with(&[]);
    let (host, home) = (lan.provisioner(), Home::new(&config("lab")));
    let trust = home.local.trust();
    let online = read_online(&home.state(), &trust).unwrap();
    let member = |(name, seed): (&str, u8)| Member {
        name: name.parse().unwrap(),
        key: SecretKey::from_seed([seed; 32]).public(),
        role: Role::Worker,
        address: None,
    };
    let version = Number { delegation: online.number, generation: 0, n: 1 };
    let nodes = [("pc-10", 1), ("pc-2", 2)].map(member).to_vec();
    let roster = Roster { version, operators: Vec::new(), readers: Vec::new(), nodes, vip: None };
    let signed = wire::encode(&Signed::by_online(trust.cluster, &online, &roster));
    fs::write(home.path("xdg/muster/lab/roster"), signed).unwrap();

    let shown = home.on(host, &["node", "show", "pc-2"]);
    assert!(shown.code == Some(0) && shown.stdout.contains("silent"), "{}", shown.stderr);
    assert_eq!(home.on(host, &["node", "show", "nobody"]).code, Some(3));
    let listed = home.on(host, &["cluster", "snapshots", "-o", "json"]);
    let json: serde_json::Value = serde_json::from_str(&listed.stdout).expect(&listed.stderr);
    assert!(json[0]["node"] == "pc-2" && json[1]["node"] == "pc-10" && json[0]["bytes"].is_null(), "{json}");
    assert!(listed.code == Some(6) && listed.stderr.contains("no server is admitted"), "{}", listed.stderr);
}
