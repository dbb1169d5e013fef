//! Measures `muster status` while only the agents answer, and the agents' memory. Each agent has a network
//! namespace, and the files of an installed node that must still download k3s.

use crate::support::home::{Home, config};
use crate::support::lan::{HostExt, QuietLan};
use crate::support::{memory_mib, text};
use crate::{at_most, dist, percentile};
use muster::store::keys::{read_key, read_online};
use muster_protocol::ids::{Digest, NodeName, Number, Role};
use muster_protocol::manifest::{K3s, Manifest, Network, PlacedFile, Registration};
use muster_protocol::roster::{Member, Operator, Roster};
use muster_protocol::{class::Class, keys::SecretKey, signed::Signed, wire};
use rig::wait::wait;
use std::{fs, net::Ipv4Addr, os::unix::fs::PermissionsExt, time::Instant};

const NODES: u8 = 7;

pub(super) fn measure(lan: &QuietLan) -> bool {
    let (home, operator) = (Home::new(&config("bench")), lan.provisioner());
    write_files(&home);
    let start = |n| {
        let (host, root) = (lan.add_host(address(n).octets()[3]), home.path(name(n).as_str()));
        (host.start(&dist("muster-agent"), &["node", "--root", root.to_str().unwrap()]), host)
    };
    let agents: Vec<_> = (0..NODES).map(start).collect();
    let mut status = home.at(operator).command(dist("muster"));
    status.args(["status", "--lan"]);
    let mut all_answer = || {
        let table = text(&status.output().unwrap().stdout);
        let rows = table.lines().take_while(|line| !line.is_empty());
        rows.filter(|line| line.starts_with("node-") && !line.ends_with(" silent")).count() == agents.len()
    };
    wait("all agents answer", &mut all_answer);
    let times = (0..20).map(|_| {
        let began = Instant::now();
        assert!(all_answer());
        began.elapsed().as_secs_f64() * 1000.0
    });
    let met = at_most("LAN status of 7 agents, p95 of 20 in ms", percentile(times.collect(), 95), 50.0);
    let memory = agents.iter().map(|(agent, _)| memory_mib(agent.pid(), "VmRSS"));
    met & at_most("agent as a service, largest RSS in MiB", percentile(memory.collect(), 100), 12.0)
}

fn write_files(home: &Home) {
    let trust = home.local.trust();
    let online = read_online(&home.state(), &trust).unwrap();
    let operator = read_key(&home.path("xdg/muster/bench/operator.key")).unwrap().public();
    let member =
        |n| Member { name: name(n), key: key(n).public(), role: Role::Worker, address: Some(address(n)) };
    let operators = vec![Operator { name: "ann".into(), key: operator }];
    let roster = Roster {
        version: number(20),
        operators,
        readers: vec![],
        nodes: (0..NODES).map(member).collect(),
        vip: None,
    };
    let roster = wire::encode(&Signed::by_online(trust.cluster, &online, &roster));
    fs::write(home.path("xdg/muster/bench/roster"), &roster).unwrap();
    for n in 0..NODES {
        let state = home.path(name(n).as_str()).join("var/lib/muster");
        fs::create_dir_all(&state).unwrap();
        fs::write(state.join("node.key"), key(n).seed()).unwrap();
        fs::set_permissions(state.join("node.key"), fs::Permissions::from_mode(0o600)).unwrap();
        fs::write(state.join("trust"), wire::encode(&trust)).unwrap();
        fs::write(state.join("roster"), &roster).unwrap();
        let manifest = Signed::by_online(trust.cluster, &online, &manifest(n));
        fs::write(state.join("manifest"), wire::encode(&manifest)).unwrap();
    }
}

fn manifest(n: u8) -> Manifest {
    let file = PlacedFile { path: "k3s".into(), mode: 0o755, digest: Digest::of(b"k3s"), bytes: 3 };
    Manifest {
        number: number(10),
        node: name(n),
        key: key(n).public().fingerprint(),
        class: Class::MiniPc,
        role: Role::Worker,
        cluster_name: "bench".into(),
        network: Network { macs: vec![], address: None, gateway: None, dns: vec![], ntp: vec![] },
        k3s: K3s {
            version: "v1.36.3+k3s1".into(),
            files: vec![file],
            servers: vec![(name(0), address(0))],
            registration: Registration::Hosts,
            move_vip: false,
            fast_failover: false,
            shared: vec![],
            stand_in: None,
            any_version: false,
        },
        kata: None,
        settings: Default::default(),
        labels: vec![],
        taints: vec![],
        authorized_keys: vec![],
        detected: None,
        registries: vec![],
        moved_to: None,
        data_disks: Vec::new(),
        expires_at: u64::MAX,
    }
}

fn address(n: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, 11 + n)
}

fn name(n: u8) -> NodeName {
    format!("node-{n}").parse().unwrap()
}

fn key(n: u8) -> SecretKey {
    SecretKey::from_seed([n; 32])
}

fn number(n: u64) -> Number {
    Number { delegation: 1, generation: 0, n }
}
