//! Tests `muster node wake`, `muster node power` and `muster cluster start`. tests/system has whole clusters.

use crate::support::api::{ONE, Served};
use crate::support::home::{Home, config};
use crate::support::lan::{HostExt, QuietLan};
use crate::support::text;
use rig::wait::wait;
use socket2::{Domain, Socket, Type};
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn a_machine_gets_its_magic_packet_also_when_the_provisioner_is_off() {
    let lan = QuietLan::with(&[]);
    let (server, machine) = (lan.provisioner(), lan.add_host(99));
    let home = Home::new(&config("lab"));
    let is_woken = || {
        let card = machine.call(|| {
            let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
            // A process that another test is starting may still hold a copy of the previous socket.
            socket.set_reuse_address(true).unwrap();
            socket.bind(&SocketAddr::from(([0, 0, 0, 0], 9)).into()).unwrap();
            UdpSocket::from(socket)
        });
        card.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        home.at(server).must(&["node", "wake", "one"]);
        let mut packet = [0; 200];
        let length = card.recv(&mut packet).unwrap();
        assert_eq!(packet[..length], [vec![0xff; 6], [2, 0, 0, 0, 0, 1].repeat(16)].concat());
    };
    let provisioner = home.serve(server);
    is_woken();
    for command in ["node wake", "node logs", "plan", "inventory --host", "cluster stop"] {
        let done = home.on(server, &command.split(' ').chain(["onee"]).collect::<Vec<_>>());
        assert!(done.code == Some(3) && done.stderr.contains("mean `one`?"), "{command}: {}", done.stderr);
    }
    assert_eq!(home.on(server, &["cluster", "start"]).code, Some(3), "it is no node yet");
    drop(provisioner);
    is_woken();
    // Now only cluster.toml has the MAC address.
    std::fs::remove_file(home.path("xdg/muster/lab/status.json")).unwrap();
    is_woken();
    let elsewhere = lan.add_host_without_address(2);
    elsewhere.add_addresses([[10, 78, 0, 1].into()]);
    let far = home.on(&elsewhere, &["node", "wake", "one"]);
    assert!(far.stderr.contains("hint: run this on the provisioner"), "{}", far.stderr);
}

#[test]
fn the_power_command_gets_each_word_and_may_fail_or_hang() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let served = runtime.block_on(Served::with(ONE));
    let home = Home::of_operator(&served);
    let server = served.at.to_string();
    let power = |args: &[&str]| {
        let mut command = home.local.muster(&["node", "power", "--server", &server]);
        let done = command.args(args).env("XDG_CONFIG_HOME", home.path("config")).output().unwrap();
        (done.status.code().unwrap(), text(&done.stderr))
    };
    let fails = |args: &[&str], code, words: &str| {
        let done = power(args);
        assert!(done.0 == code && done.1.contains(words) && done.1.contains("hint: "), "{done:?}");
    };
    let set = |settings: &str| std::fs::write(home.path("config/muster/lab.toml"), settings).unwrap();
    let read = |file| std::fs::read_to_string(home.path(file)).unwrap_or_default();
    fails(&["one", "on"], 1, "config/muster/lab.toml");
    std::fs::create_dir_all(home.path("config/muster")).unwrap();

    set("power = 'echo >>called plug'");
    fails(&["one", "off"], 2, "not confirmed");
    fails(&["onee", "on"], 3, "did you mean `one`?");
    assert_eq!(power(&["two", "cycle", "--yes"]).0, 3);
    for word in ["on", "off", "cycle"] {
        assert_eq!(power(&["one", word, "--yes"]).0, 0);
    }
    assert_eq!(read("called"), "plug on one\nplug off one\nplug cycle one\n");

    set("power = 'echo no such plug; exit 7;'");
    fails(&["one", "on"], 1, "no such plug\nmuster: the power command failed for one (exit status: 7)");
    set("power = 'sleep 600 & echo $! >pid; wait; :'\npower_timeout_seconds = 2");
    fails(&["one", "on"], 5, "did not finish within 2 s");
    let state =
        || std::fs::read_to_string(format!("/proc/{}/cmdline", read("pid").trim())).unwrap_or_default();
    wait("what it has started ends, too", || !state().starts_with("sleep"));

    for (settings, words) in
        [("powr = 'secret'", "unknown field"), ("power = ' '", "is empty"), ("power =", "lab.toml")]
    {
        set(settings);
        fails(&["one", "on"], 1, words);
    }
}
