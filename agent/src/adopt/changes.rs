//! Everything that adopting changes on this machine, before anything is changed. Pure.

use super::facts::{MachineFacts, Membership};
use crate::node::adopted::hosts::HOSTS;
use crate::node::adopted::journal::{AGENT, ENABLED, Journal, TOOLS, UNIT, UNITS};
use crate::node::k3s::files::K3S;
use crate::state::{HOME, TRUST};
use muster_protocol::signed::Trust;
use muster_protocol::wire;
use std::fmt::Write;
use std::net::SocketAddr;

const BOOTED_AGENT: &str = "/run/muster/bin/muster-agent";

/// The contents of [`UNITS`]: the same as in the node image.
const UNIT_TEXTS: [&str; 3] = [
    include_str!("../../../images/node/root/etc/systemd/system/k3s.service"),
    include_str!("../../../images/node/root/etc/systemd/system/k3s-agent.service"),
    include_str!("../../../images/node/root/etc/systemd/system/muster-agent.service"),
];

/// What k3s, the kubelet and the agent make while they run.
const LATER: &[&str] = &[
    HOSTS,
    "/etc/rancher/k3s",
    "/etc/rancher/node",
    "/var/lib/rancher/k3s",
    "/var/lib/kubelet",
    "/var/lib/cni/flannel",
    "/var/lib/cni/networks/cbr0",
    "/var/lib/cni/results",
    "/var/log/pods",
    "/var/log/containers",
    "/usr/libexec/kubernetes",
    "/run/k3s",
    "/run/flannel",
    "/run/kata-containers",
    "/run/muster",
    "/run/modules-load.d/50-muster-kata.conf",
    // kubectl's cache, where a service has no home.
    "/.kube",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewFile {
    pub path: String,
    pub content: NewContent,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NewContent {
    Text(Vec<u8>),
    Link(&'static str),
    /// This very program.
    Program,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptPlan {
    /// To be saved before anything else is done.
    pub journal: Journal,
    /// In this order. The last one makes the service start at boot.
    pub files: Vec<NewFile>,
}

/// `exists` tells whether there is anything at a path.
pub fn plan(
    facts: &MachineFacts,
    trust: &Trust,
    provisioner: Option<SocketAddr>,
    exists: impl Fn(&str) -> bool,
) -> AdoptPlan {
    let mut journal = match &facts.membership {
        Membership::Adopted { journal, .. } => journal.clone(),
        Membership::None | Membership::Installed => Journal::default(),
    };
    journal.provisioner = provisioner.or(journal.provisioner);
    let file = |path: &str, content| NewFile { path: path.into(), content };
    let mut files = vec![
        file(TRUST, NewContent::Text(wire::encode(trust))),
        file(AGENT, NewContent::Program),
        file("/usr/local/bin/k3s", NewContent::Link(K3S)),
        file("/opt/kata", NewContent::Link("/var/lib/muster/kata/current")),
    ];
    for tool in TOOLS {
        let link = format!("/usr/local/bin/{tool}");
        let is_taken = exists(&link) || exists(&format!("/usr/bin/{tool}"));
        if !is_taken || journal.has_created(&link) {
            files.push(file(&link, NewContent::Link(K3S)));
        }
    }
    let units = UNITS.into_iter().zip(UNIT_TEXTS);
    files.extend(units.map(|(path, text)| file(path, NewContent::Text(unit(text).into_bytes()))));
    files.push(file(ENABLED, NewContent::Link(UNIT)));
    let paths: Vec<&str> = files.iter().map(|file| file.path.as_str()).chain(LATER.iter().copied()).collect();
    journal.note(&paths, exists);
    AdoptPlan { journal, files }
}

/// Without the comments at its head, which are about the node image.
fn unit(text: &str) -> String {
    let start = text.find("[Unit]").unwrap_or(0);
    format!("# Written by muster-agent adopt.\n{}", text[start..].replace(BOOTED_AGENT, AGENT))
}

/// The plan, for the operator who is asked.
pub fn describe(plan: &AdoptPlan, facts: &MachineFacts, trust: &Trust, networks: &[String]) -> String {
    let mut text = announce_join(facts, trust) + "\n\nNew:\n";
    // Writing to a String has no error path.
    let mut line = |path: &str, what: &str| {
        let _ok = writeln!(text, "  {path:<42} {what}");
    };
    line(HOME, "the agent and its key, k3s, Kata Containers");
    for NewFile { path, content } in plan.files.iter().filter(|file| !file.path.starts_with(HOME)) {
        match content {
            NewContent::Link(to) => line(path, &format!("-> {to}")),
            NewContent::Text(_) | NewContent::Program => line(path, "a systemd unit"),
        }
    }
    for path in LATER.iter().filter(|path| **path != HOSTS && !path.starts_with("/run")) {
        if plan.journal.has_created(path) {
            line(path, "created by k3s");
        }
    }
    text.push_str("\nChanged:\n");
    let _ok = writeln!(text, "  {HOSTS:<42} a marked block with the servers' hostnames");
    text.push_str(
        "\nStarted now and at every boot: muster-agent.service, which downloads and starts k3s.\n\
         Not changed: hostname, network, firewall, clock, SSH keys and all other software.\n\
         To undo all of this, run `muster-agent leave` or `muster node remove`.\n",
    );
    text + &describe_firewall(facts, networks)
}

/// The same without the list of paths.
pub fn summarise(facts: &MachineFacts, trust: &Trust, networks: &[String]) -> String {
    format!(
        "{}\nIt gets the agent and k3s in {HOME}, their systemd units and links, and a\n\
         block in {HOSTS}. `muster node remove` undoes all of this.{}",
        announce_join(facts, trust),
        describe_firewall(facts, networks)
    )
}

fn announce_join(facts: &MachineFacts, trust: &Trust) -> String {
    let system = if facts.system.pretty.is_empty() { "This machine" } else { &facts.system.pretty };
    format!("{system} will join the cluster `{}` and keep its OS.", trust.cluster_name)
}

fn describe_firewall(facts: &MachineFacts, networks: &[String]) -> String {
    let Some(firewall) = facts.firewall else { return String::new() };
    format!(
        "\nThe firewall {firewall} is enabled. The node needs these ports open on the LAN: 7480/udp \
         (provisioner discovery), 7481/tcp and udp (status), 7482/tcp (metrics), 10250/tcp and 8472/udp \
         (Kubernetes; 51820/udp instead of 8472 with wireguard-native), and forwarding for {}.\n",
        networks.join(" and ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::adopted::journal::UNIT_DIGESTS;
    use crate::testing::Cluster;
    use muster_protocol::ids::Digest;

    const DEBIAN: &[&str] = &[
        "/etc",
        "/etc/hosts",
        "/etc/systemd",
        "/etc/systemd/system",
        "/etc/systemd/system/multi-user.target.wants",
        "/usr",
        "/usr/local",
        "/usr/local/bin",
        "/usr/libexec",
        "/opt",
        "/var",
        "/var/lib",
        "/var/log",
        "/run",
    ];

    fn planned(more: &[&str], facts: &MachineFacts) -> AdoptPlan {
        let exists = |path: &str| DEBIAN.contains(&path) || more.contains(&path);
        plan(facts, &Cluster::new().trust, None, exists)
    }

    #[test]
    fn everything_new_is_in_the_journal_and_nothing_that_was_there() {
        let AdoptPlan { journal, files } = planned(&[], &MachineFacts::default());
        for file in &files {
            assert!(journal.has_created(&file.path), "{}", file.path);
        }
        for path in LATER.iter().filter(|path| **path != HOSTS) {
            assert!(journal.has_created(path), "{path}");
        }
        for path in DEBIAN {
            assert!(!journal.has_created(path), "{path}");
        }
        assert_eq!(files.last().unwrap().path, ENABLED);
    }

    #[test]
    fn a_tool_that_the_machine_has_stays() {
        let plan = planned(&["/usr/bin/ctr", "/usr/local/bin/kubectl"], &MachineFacts::default());
        let has = |path: &str| plan.files.iter().any(|file| file.path == path);
        assert!(has("/usr/local/bin/crictl") && !has("/usr/local/bin/ctr") && !has("/usr/local/bin/kubectl"));
        assert!(!plan.journal.has_created("/usr/local/bin/kubectl"));
    }

    #[test]
    fn a_second_plan_is_the_same() {
        let first = planned(&[], &MachineFacts::default());
        let made: Vec<&str> =
            first.files.iter().map(|file| file.path.as_str()).chain(LATER.iter().copied()).collect();
        let membership = Membership::Adopted { journal: first.journal.clone(), cluster: None };
        assert_eq!(planned(&made, &MachineFacts { membership, ..MachineFacts::default() }), first);
    }

    #[test]
    fn the_units_are_those_of_the_node_image_with_another_path_to_the_agent() {
        for (path, text) in UNITS.into_iter().zip(UNIT_TEXTS) {
            let unit = unit(text);
            assert!(unit.contains(AGENT) && !unit.contains("/run/muster/bin"), "{path}: {unit}");
            let digest = Digest::of(unit.as_bytes()).to_string();
            assert!(UNIT_DIGESTS.contains(&&*digest), "{path} has changed: add {digest} to UNIT_DIGESTS");
        }
    }

    #[test]
    fn the_summary_is_short_and_still_names_a_firewall() {
        let summary = |firewall| {
            summarise(&MachineFacts { firewall, ..MachineFacts::default() }, &Cluster::new().trust, &[])
        };
        assert_eq!(summary(None).lines().count(), 3);
        assert!(summary(Some("ufw")).contains("ufw is enabled"));
    }

    #[test]
    fn an_operator_reads_what_happens() {
        let facts = MachineFacts { firewall: Some("ufw"), ..MachineFacts::default() };
        let networks = ["10.52.0.0/16".into(), "10.53.0.0/16".into()];
        let text = describe(&planned(&[], &facts), &facts, &Cluster::new().trust, &networks);
        for part in [
            "This machine will join the cluster `",
            "/opt/kata",
            "/etc/hosts",
            "/var/lib/kubelet",
            "ufw is enabled",
            "7482/tcp",
            "forwarding for 10.52.0.0/16 and 10.53.0.0/16",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("/run/"), "{text}");
    }
}
