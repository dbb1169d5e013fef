//! Tests that three servers become one k3s cluster and stay one. `muster serve`, `muster-agent node`, the gate, the
//! unit files and etcd are real. k3s is the stand-in.
//!
//! After power-on, the tests do not help the machines unless they say so.

/// An old copy of the store is put back while a server joins.
mod copies;
/// Faults while a server is replaced.
mod faults;
/// Joins that are interrupted.
mod joins;
/// A cluster is made, fails in many ways, and is never made again.
mod made;
/// All machines are stopped and started, and lose their power.
mod power;
/// Asks all nodes on the LAN.
mod question;
/// A client that reads all the time.
mod reader;
/// Most servers are lost.
mod recover;
/// Images from a private registry.
mod registries;
/// Servers are replaced while a client writes.
mod replace;
/// The provisioner is lost and restored.
mod restored;
/// The nodes get a new system.
mod system;
/// A power cut truncates what k3s has unpacked.
pub(crate) mod unpacked;
/// k3s gets a new version.
mod upgrade;
/// The address of the API moves.
mod vip;
/// Checks etcd all the time.
mod watch;
/// A client that writes all the time.
mod writer;

use crate::downloads;
use crate::lan::{Lan, address, mac};
use crate::machine::{Machine, name};
use crate::node::{Node, role};
use crate::programs;
use crate::provisioner::{CLUSTER, Provisioner};
use muster_agent::node::report::probe::Prober;
use muster_agent::state::STATUS;
use muster_protocol::etcd::{EtcdMember, GateRecord, OwnMember};
use muster_protocol::ids::Role;
use muster_protocol::status::{State, Status};

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use watch::{Watch, is_changing};

/// The servers' virtual address. Unless a test lets keepalived move it, it stays on the first server.
const VIP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);

/// The limit for each wait. Most take a small part of it.
const LIMIT: Duration = Duration::from_secs(300);

/// The fields are dropped from top to bottom.
pub(crate) struct Lab {
    watch: Watch,
    nodes: BTreeMap<u8, Node>,
    provisioner: Provisioner,
    lan: Lan,
    folder: TempDir,
    title: char,
    began: Instant,
}

impl Lab {
    /// Starts the provisioner and installs every machine, which is then off. `None` if the test must be skipped.
    fn new(title: char, machines: u8) -> Option<Self> {
        if !netns::able(&["ethtool"]) {
            return None;
        }
        let (etcd, _system, _image) =
            (programs::etcd()?, programs::debian_machine()?, programs::node_image()?);
        let began = Instant::now();
        let lan = Lan::build();
        let folder = tempfile::Builder::new().prefix("muster-cluster-").tempdir().unwrap();
        let provisioner =
            Provisioner::init(folder.path().join("muster"), lan.provisioner(), &config(machines));
        downloads::register(&provisioner, &etcd, &folder.path().join("images"));
        provisioner.serve();
        provisioner.must(&["admission", "open", "--for", "30m"]);
        let install = |n: u8| {
            let root = folder.path().join(name(n).as_str());
            (n, Node::install(n, root, lan.machine(n), &provisioner))
        };
        let nodes: BTreeMap<u8, Node> = (1..=machines).map(install).collect();
        nodes[&1].machine.netns.ip(&["addr", "add", &format!("{VIP}/24"), "dev", "eth0"]).unwrap();
        let servers = nodes.iter().filter(|(n, _)| role(**n) == Role::Server);
        let watch = Watch::start(servers.map(|(n, node)| (*n, &node.machine)));
        let lab = Self { watch, nodes, provisioner, lan, folder, title, began };
        lab.note("installed");
        Some(lab)
    }

    fn machine(&self, n: u8) -> &Machine {
        &self.nodes[&n].machine
    }

    fn folder(&self) -> &Path {
        self.folder.path()
    }

    fn power_on(&mut self, n: u8) {
        self.nodes.get_mut(&n).unwrap().power_on();
    }

    fn power_off(&mut self, n: u8) {
        self.machine(n).power_off();
    }

    /// Prints the progress, for a run with `--nocapture`.
    fn note(&self, what: &str) {
        println!("{} {:>5.1} s  {what}", self.title, self.began.elapsed().as_secs_f32());
    }

    /// Waits until `is_so`. Tries again after each look at etcd.
    fn wait(&self, what: &str, is_so: impl Fn(&Self) -> bool) {
        let end = Instant::now() + LIMIT;
        while !is_so(self) {
            assert!(Instant::now() < end, "waited {LIMIT:?} for {what}");
            self.watch.next_look();
        }
        self.note(what);
    }

    /// What etcd on this server reports about itself.
    fn own(&self, n: u8) -> Option<OwnMember> {
        self.watch.with(|seen| seen.own.get(&n).cloned())
    }

    /// The member list as this server's etcd gives it.
    fn list(&self, by: u8) -> Vec<EtcdMember> {
        self.own(by).and_then(|own| own.members.ok()).unwrap_or_default()
    }

    /// How `by` lists this server.
    fn listed(&self, by: u8, n: u8) -> Option<EtcdMember> {
        self.list(by).into_iter().find(|member| member.peer == Some(address(n)))
    }

    /// Whether these servers, and no others, are voters in the list of each of them, and healthy.
    fn voters(&self, servers: &[u8]) -> bool {
        servers.iter().all(|n| {
            let Some(own) = self.own(*n) else { return false };
            let list = self.list(*n);
            let there = |n: &u8| list.iter().any(|member| member.node() == Some(name(*n).as_str()));
            let all = list.len() == servers.len() && servers.iter().all(there);
            all && own.healthy && own.ready && !list.iter().any(is_changing)
        })
    }

    /// Whether each of these is a healthy voter, whoever else is listed.
    fn carry_on(&self, servers: &[u8]) -> bool {
        servers.iter().all(|n| self.own(*n).is_some_and(|own| own.healthy && own.ready && !own.learner))
    }

    fn three_voters(&self) -> bool {
        self.voters(&[1, 2, 3])
    }

    /// The agent's status of its machine.
    fn status(&self, n: u8) -> Option<Status> {
        let written = std::fs::read(self.machine(n).path(STATUS)).ok()?;
        Some(serde_json::from_slice(&written).expect("the status is replaced as a whole"))
    }

    fn is_ready(&self, n: u8) -> bool {
        self.status(n).is_some_and(|status| status.state == State::Ready)
    }

    /// Whether its agent gives this reason.
    fn says(&self, n: u8, what: &str) -> bool {
        self.status(n).is_some_and(|status| status.reasons.iter().any(|reason| reason.contains(what)))
    }

    fn starts(&self, n: u8) -> usize {
        self.machine(n).starts()
    }

    /// Switches the same fault on or off on several servers, because etcd decides which of them is the leader.
    fn set_fault(&self, servers: &[u8], fault: Option<&str>) {
        servers.iter().for_each(|n| self.machine(*n).set_fault(fault));
    }

    /// Like `etcdctl member remove` on server `via`. Tries again until etcd has a leader.
    fn remove_member(&self, via: u8, n: u8) {
        self.remove_address(via, address(n));
    }

    fn remove_address(&self, via: u8, peer: Ipv4Addr) {
        self.ask_etcd(via, "remove", |list| {
            let member = list.iter().find(|member| member.peer == Some(peer))?;
            Some(format!("{{\"ID\":\"{}\"}}", member.id))
        });
    }

    /// Like `etcdctl member add --learner` on server `via`, for a machine that does not exist.
    fn add_stranger(&self, via: u8, peer: Ipv4Addr) {
        self.ask_etcd(via, "add", |list| {
            let there = list.iter().any(|member| member.peer == Some(peer));
            (!there).then(|| format!("{{\"peerURLs\":[\"https://{peer}:2380\"],\"isLearner\":true}}"))
        });
    }

    /// Asks for a change of the member list until the list shows that there is nothing left to ask for.
    fn ask_etcd(&self, via: u8, verb: &str, missing: impl Fn(&[EtcdMember]) -> Option<String>) {
        let (end, path) = (Instant::now() + LIMIT, format!("/v3/cluster/member/{verb}"));
        loop {
            assert!(Instant::now() < end, "etcd does not {verb} a member: {:?}", self.list(via));
            let list = self.list(via);
            match missing(&list) {
                Some(ask) if !list.is_empty() => {
                    let (root, path) = (self.machine(via).root(), path.clone());
                    let asked = self.machine(via).netns.run(move || {
                        let runtime =
                            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                        let prober = Prober::new(root).unwrap();
                        let asked = runtime.block_on(prober.gateway(&path, &ask));
                        asked.is_ok_and(|answer| answer.status == 200)
                    });
                    let _again_if_refused = asked.join().unwrap();
                }
                None if !list.is_empty() => return,
                Some(_) | None => {}
            }
            self.watch.next_look();
        }
    }

    /// Checks what must always be true: only one cluster was made, one change at a time, and numbers only rise.
    fn nothing_went_wrong(&self) {
        self.watch.with(|seen| {
            assert_eq!(seen.identities.len(), 1, "one cluster, ever: {:?}", seen.identities);
            assert!(seen.doubled.is_empty(), "two changes at once: {:?}", seen.doubled);
        });
        let events = self.provisioner.events();
        one_change_at_a_time(&events);
        let gone = events.iter().filter(|event| event.contains("is gone from every list")).count();
        let evictions: usize = self.nodes.values().map(|node| node.machine.said("Removed learner ")).sum();
        assert!(gone <= evictions, "{evictions} learners were evicted: {events:#?}");
        self.wait("every server knows itself as a member of the one cluster", |lab| {
            let known = (1..=3).map(|n| match lab.machine(n).kept().record {
                GateRecord::Member { identity, .. } => Some(format!("{identity:?}")),
                GateRecord::Fresh | GateRecord::Initialising { .. } | GateRecord::Joining { .. } => None,
            });
            let known: BTreeSet<Option<String>> = known.collect();
            known.len() == 1 && !known.contains(&None)
        });
        for n in 1..=3 {
            let asked_too_early = self.machine(n).said(k3s_model::texts::TOO_MANY_LEARNERS);
            assert_eq!(asked_too_early, 0, "{} asked while another was a learner", name(n));
        }
    }

    fn picture(&self) -> String {
        let mut text = String::new();
        for (n, Node { machine, .. }) in &self.nodes {
            let reasons = self.status(*n).map(|status| (status.state, status.reasons));
            let member = self.own(*n);
            text += &format!("{}: {reasons:?}, started {} times\n  {member:?}\n", name(*n), machine.starts());
            text += &(machine.log("agent.log", 25) + &machine.log("k3s.log", 25));
        }
        text + &self.provisioner.log()
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.picture());
            self.folder.disable_cleanup(true);
            eprintln!("kept: {}", self.folder.path().display());
        }
    }
}

/// Checks that each `X may join (fence N)` ends before the next begins, and that each fence is higher than the last.
fn one_change_at_a_time(events: &[String]) {
    let (mut joining, mut newest) = (None, Vec::new());
    for event in events {
        if let Some((who, fence)) = event.split_once(" may join (fence ") {
            assert_eq!(joining.replace(who.to_owned()), None, "{who} may join too: {events:#?}");
            let fence: Vec<u64> =
                fence.trim_end_matches(')').split('.').map(|part| part.parse().unwrap()).collect();
            assert!(fence > newest, "{events:#?}");
            newest = fence;
        } else if let Some((who, _)) = event.split_once("; the lock is released") {
            let who = who.split(' ').next().map(str::to_owned);
            assert!(joining.is_some() && joining == who, "{events:#?}");
            joining = None;
        }
    }
}

/// The operator's `cluster.toml`.
fn config(machines: u8) -> String {
    let topology = if machines < 3 { "single" } else { "ha" };
    let mut toml = format!(
        "[cluster]\nname = \"{CLUSTER}\"\ntopology = \"{topology}\"\n\
         [provisioner]\ninterface = \"eth0\"\ndhcp = \"off\"\nclock = \"local\"\n\
         [k3s]\nversion = \"v1.36.3+k3s1\"\nregistration = \"vip:{VIP}\"\nextra = {{ disable = [\"traefik\"] }}\n\
         [kata]\nversion = \"4.1.0\"\nrequire = \"files\"\n"
    );
    for n in 1..=machines {
        writeln!(
            toml,
            "[[machine]]\nname = \"{}\"\nclass = \"mini-pc\"\nrole = \"{}\"\nmac = [\"{}\"]\n\
             address = \"{}/24\"\ninstall = \"auto\"\nsandbox = true",
            name(n),
            role(n),
            mac(n),
            address(n)
        )
        .unwrap();
    }
    toml
}
