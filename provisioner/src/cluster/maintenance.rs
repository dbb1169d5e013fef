//! Keeps the declared labels and taints on the Nodes, and Muster's add-ons in the cluster.
//!
//! A ready server reads the Nodes from the API, and gets one command for each difference. What others put on
//! a Node stays: only what is declared is put back, and only what was declared is removed. An add-on is
//! applied when its content has changed, or when its object is gone.

use super::evidence::ClusterView;
use super::labels::taint_key;
use super::record::{Cluster, LabelsAndTaints, Record};
use muster_protocol::etcd::{NodeSeen, ServerReport};
use muster_protocol::grant::Action;
use muster_protocol::ids::{Digest, NodeName};
use muster_protocol::manifest::SANDBOX_LABEL;

/// The RuntimeClass of the sandboxes.
pub const RUNTIME_CLASS: Addon = Addon {
    name: "runtimeclass-kata",
    class: Some("kata-qemu-runtime-rs"),
    yaml: include_str!("../../../images/addons/runtimeclass-kata.yaml"),
};
/// The same under the name `kata`, unless the cluster has its own.
pub const RUNTIME_CLASS_ALIAS: Addon = Addon {
    name: "runtimeclass-kata-alias",
    class: Some("kata"),
    yaml: include_str!("../../../images/addons/runtimeclass-kata-alias.yaml"),
};
/// A second DNS server, on another node.
pub const DNS_REPLICAS: Addon = Addon {
    name: "dns-replicas",
    class: None,
    yaml: include_str!("../../../images/addons/dns-replicas.yaml"),
};
/// Lets pods ask for NVIDIA GPUs.
pub const DEVICE_PLUGIN: Addon = Addon {
    name: "nvidia-device-plugin",
    class: None,
    yaml: include_str!("../../../images/addons/nvidia-device-plugin.yaml"),
};

/// Objects that the cluster should have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addon {
    pub name: &'static str,
    /// The RuntimeClass that it makes.
    pub class: Option<&'static str>,
    pub yaml: &'static str,
}

impl Addon {
    fn digest(&self) -> Digest {
        Digest::of(self.yaml.as_bytes())
    }
}

/// What is to be remembered of a command that was done: the add-on and its digest.
pub fn applied(action: &Action) -> Option<(String, Digest)> {
    let Action::Apply { name, yaml } = action else { return None };
    Some((name.clone(), Digest::of(yaml.as_bytes())))
}

/// The next command, while nobody joins and none is under way. `recently` tells whether a subject (see [`subject`]) had a
/// command a moment ago. The nodes `without_kvm` lose Kata's label, unless it is among their wanted ones.
pub fn next(
    record: &Record,
    view: &ClusterView<'_>,
    wanted: &[LabelsAndTaints],
    without_kvm: &[NodeName],
    addons: &[Addon],
    recently: &dyn Fn(&str) -> bool,
) -> Option<(NodeName, Action)> {
    let Cluster::Up { .. } = record.cluster else { return None };
    // A machine that is to be installed may be away for days.
    let is_busy = record.change.as_ref().is_some_and(|change| !change.waits_for_install());
    if is_busy || !view.pending.is_empty() {
        return None;
    }
    let (server, report) = view.declared.iter().find_map(|server| {
        let report = &view.fresh(&server.name)?.report;
        let ready = report.own.as_ref().is_some_and(|own| own.ready && !own.learner);
        (ready && !report.nodes.is_empty()).then_some((&server.name, report))
    })?;
    let nodes = &report.nodes;
    let labels = wanted.iter().filter_map(|wanted| {
        let seen = nodes.iter().find(|seen| seen.name == wanted.node)?;
        let old = record.dropped.iter().find(|old| old.node == wanted.node);
        let sandbox = (SANDBOX_LABEL.0.to_owned(), SANDBOX_LABEL.1.to_owned());
        let untrue = Some(sandbox).filter(|label| {
            without_kvm.contains(&wanted.node)
                && seen.labels.contains(label)
                && !wanted.labels.contains(label)
        });
        (old.is_some() || untrue.is_some() || differs(seen, wanted)).then(|| Action::Label {
            node: wanted.node.clone(),
            labels: wanted.labels.clone(),
            taints: wanted.taints.clone(),
            old_labels: old.iter().flat_map(|old| old.labels.clone()).chain(untrue).collect(),
            old_taints: old.map(|old| old.taints.clone()).unwrap_or_default(),
        })
    });
    // Kubernetes spreads pods only over the Nodes that exist, and moves none later.
    let can_spread_dns = nodes.iter().filter(|node| can_run_dns(node)).count() > 1;
    let lacking = addons
        .iter()
        .filter(|addon| **addon != DNS_REPLICAS || can_spread_dns)
        .filter(|addon| record.applied.get(addon.name) != Some(&addon.digest()) || is_gone(addon, report));
    let applies = lacking.map(|addon| Action::Apply { name: addon.name.into(), yaml: addon.yaml.into() });
    let due = labels.chain(applies).find(|action| !recently(&subject(server, action)))?;
    Some((server.clone(), due))
}

/// What a command is about. A snapshot's name says after which change of the member list it is taken.
pub fn subject(to: &NodeName, action: &Action) -> String {
    match action {
        Action::Snapshot { name } => format!("snapshot/{name}"),
        Action::Apply { name, .. } => format!("apply/{name}"),
        Action::Label { node, .. } => format!("label/{node}"),
        Action::Drain { node, .. } => format!("drain/{node}"),
        Action::Uncordon { node } => format!("uncordon/{node}"),
        Action::DeleteNode { node } => format!("delete/{node}"),
        Action::MoveLeader { .. } => "leader".into(),
        Action::RemoveMember { id, .. } => format!("member/{id:x}"),
        Action::Defragment => format!("defragment/{to}"),
        Action::StopK3s => format!("stop/{to}"),
        Action::StartK3s => format!("start/{to}"),
        Action::Reboot { .. } => format!("reboot/{to}"),
        Action::SwitchVersions { .. } => format!("switch/{to}"),
        Action::WriteSystem { .. } => format!("write-system/{to}"),
        Action::SwitchSystem { .. } => format!("switch-system/{to}"),
        Action::EndVolumeUsers { .. } => format!("end-volume-users/{to}"),
        Action::ShutDown => format!("shut-down/{to}"),
        Action::Leave => format!("leave/{to}"),
        Action::Unknown => "unknown".into(),
    }
}

/// What holds for all commands of one kind.
#[derive(Debug, Clone, Copy)]
pub struct CommandKind {
    /// For the event log.
    pub word: &'static str,
    /// One that changed nothing is not given again before this time.
    pub again_ms: u64,
    /// How long a node may take to fetch it and to answer it. Then another server may be asked.
    pub valid_s: u64,
    /// Another server may run it again, if the first one died meanwhile.
    pub is_for_any_server: bool,
}

pub fn kind(action: &Action) -> CommandKind {
    let (word, again_ms, valid_s, is_for_any_server) = match action {
        Action::Snapshot { .. } => ("snapshot", 60_000, 600, false),
        Action::Apply { .. } => ("apply", 60_000, 600, true),
        Action::Label { .. } => ("label", 60_000, 600, true),
        Action::Drain { .. } => ("drain", 60_000, 600, true),
        // An older agent may still be evicting the node's pods.
        Action::Uncordon { .. } => ("uncordon", 10_000, 600, true),
        Action::DeleteNode { .. } => ("delete node", 10_000, 150, true),
        Action::MoveLeader { .. } => ("move leader", 10_000, 60, false),
        Action::RemoveMember { .. } => ("remove member", 10_000, 60, false),
        Action::Defragment => ("defragment", 10_000, 600, false),
        Action::StopK3s => ("stop k3s", 10_000, 150, false),
        Action::StartK3s => ("start k3s", 10_000, 60, false),
        Action::Reboot { .. } => ("reboot", 10_000, 60, false),
        Action::EndVolumeUsers { .. } => ("stop pods that use volumes", 10_000, 120, false),
        Action::ShutDown => ("shut down", 10_000, 180, false),
        // All files are verified first.
        Action::SwitchVersions { .. } => ("switch versions", 10_000, 300, false),
        Action::WriteSystem { .. } => ("write OS image", 30_000, 1_800, false),
        // The machine restarts some seconds after its answer.
        Action::SwitchSystem { .. } => ("switch slots", 60_000, 150, false),
        Action::Leave => ("leave", 10_000, 600, false),
        Action::Unknown => ("unknown", 60_000, 600, false),
    };
    CommandKind { word, again_ms, valid_s, is_for_any_server }
}

fn differs(seen: &NodeSeen, wanted: &LabelsAndTaints) -> bool {
    wanted.labels.iter().any(|label| !seen.labels.contains(label))
        || wanted.taints.iter().any(|taint| !seen.taints.contains(taint))
}

/// Whether the scheduler may put k3s's CoreDNS on this Node. The tolerations are those of k3s's manifests/coredns.yaml.
fn can_run_dns(node: &NodeSeen) -> bool {
    let is_tolerated = |taint: &String| match taint_key(taint) {
        "CriticalAddonsOnly" => true,
        "node-role.kubernetes.io/control-plane" => !taint.ends_with(":NoExecute"),
        _ => taint.ends_with(":PreferNoSchedule"),
    };
    node.ready && node.cordoned != Some(true) && node.taints.iter().all(is_tolerated)
}

/// Somebody deleted it. Where a server could not ask, nothing is known.
fn is_gone(addon: &Addon, report: &ServerReport) -> bool {
    let (Some(own), Some(classes)) = (addon.class, &report.runtime_classes) else { return false };
    !classes.iter().any(|class| class == own)
}

#[cfg(test)]
mod tests {
    use super::super::evidence::{DeclaredServer, LastReport};
    use super::*;
    use muster_protocol::etcd::{ClusterIdentity, OwnMember};
    use muster_protocol::ids::Number;
    use muster_protocol::keys::Fingerprint;
    use muster_protocol::manifest::GPU_LABEL;
    use muster_protocol::quorum::QuorumWatch;
    use std::collections::BTreeMap;
    use std::net::Ipv4Addr;

    fn name(text: &str) -> NodeName {
        text.parse().unwrap()
    }

    fn up() -> Record {
        let identity = ClusterIdentity { ca: Digest::of(b"ca"), cluster_id: 7 };
        Record { cluster: Cluster::Up { identity }, ..Record::default() }
    }

    fn gpu() -> LabelsAndTaints {
        LabelsAndTaints {
            node: name("gpu"),
            labels: vec![("class".into(), "rtx".into())],
            taints: vec!["gpu=present:NoSchedule".into()],
        }
    }

    fn seen(labels: &[(&str, &str)], taints: &[&str]) -> NodeSeen {
        NodeSeen {
            taints: taints.iter().map(|taint| (*taint).into()).collect(),
            labels: labels.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect(),
            ..NodeSeen::blank(name("gpu"))
        }
    }

    /// What is due when the only server, ready or not, sees this Node, and has not asked for RuntimeClasses.
    fn due(ready: bool, node: NodeSeen, addons: &[Addon], recently: bool, record: &Record) -> Option<Action> {
        with_classes(None, ready, vec![node], addons, recently, record)
    }

    fn with_classes(
        classes: Option<&[&str]>,
        ready: bool,
        nodes: Vec<NodeSeen>,
        addons: &[Addon],
        recently: bool,
        record: &Record,
    ) -> Option<Action> {
        let own = OwnMember {
            identity: None,
            member_id: 1,
            learner: false,
            leader: Some(1),
            healthy: true,
            ready,
            members: Ok(vec![]),
            connected: vec![],
            is_full: false,
        };
        let report = ServerReport {
            unit: "active".into(),
            own: Some(own),
            nodes,
            runtime_classes: classes.map(|names| names.iter().map(|name| (*name).into()).collect()),
            ..ServerReport::blank()
        };
        let latest = LastReport {
            faults: Vec::new(),
            at_ms: 1000,
            key: Fingerprint([0; 10]),
            boot: muster_protocol::ids::InstanceId([0; 8]),
            report,
            wants_grant: false,
            held: false,
            prepared: None,
            systems: None,
            installation: Number::default(),
            is_former: false,
            seen_fence: Number::default(),
        };
        let reports = BTreeMap::from([(name("s1"), latest.into())]);
        let declared = [DeclaredServer { name: name("s1"), address: Ipv4Addr::new(10, 0, 0, 1) }];
        let view = ClusterView {
            now_ms: 2000,
            now_unix: 0,
            declared: &declared,
            missing_servers: 0,
            reports: &reports,
            quorum: QuorumWatch::default(),
            newest: Number::default(),
            pending: &BTreeMap::new(),
            promoted: None,
            timers: &Default::default(),
        };
        let (server, action) = next(record, &view, &[gpu()], &[name("gpu")], addons, &|_| recently)?;
        assert_eq!(server, name("s1"));
        Some(action)
    }

    const RIGHT: (&[(&str, &str)], &[&str]) = (&[("class", "rtx")], &["gpu=present:NoSchedule"]);

    #[test]
    fn a_taint_or_label_that_is_gone_is_put_back() {
        for (labels, taints) in [
            (&[][..], RIGHT.1),
            (&[("class", "other")][..], RIGHT.1),
            (RIGHT.0, &[][..]),
            (RIGHT.0, &["gpu=absent:NoSchedule"][..]),
        ] {
            let action = due(true, seen(labels, taints), &[], false, &up()).unwrap();
            assert_eq!(subject(&name("s1"), &action), "label/gpu", "{labels:?} {taints:?}");
        }
    }

    #[test]
    fn what_others_put_on_a_node_is_theirs() {
        let labels = [RIGHT.0, &[("mine", "yes")]].concat();
        let taints = [RIGHT.1, &["maintenance=now:NoExecute"]].concat();
        assert_eq!(due(true, seen(&labels, &taints), &[], false, &up()), None);
    }

    #[test]
    fn what_is_no_longer_declared_is_removed_from_a_node_that_is_right() {
        let old = LabelsAndTaints {
            node: name("gpu"),
            labels: vec![("a".into(), "1".into())],
            taints: vec!["b:NoExecute".into()],
        };
        let record = Record { dropped: vec![old.clone()], ..up() };
        let action = due(true, seen(RIGHT.0, RIGHT.1), &[], false, &record).unwrap();
        let Action::Label { old_labels, old_taints, .. } = action else { panic!("{action:?}") };
        assert_eq!((old_labels, old_taints), (old.labels, old.taints));
    }

    #[test]
    fn a_node_without_kvm_loses_kata_s_label() {
        let action =
            due(true, seen(&[RIGHT.0, &[SANDBOX_LABEL]].concat(), RIGHT.1), &[], false, &up()).unwrap();
        let Action::Label { old_labels, .. } = action else { panic!("{action:?}") };
        assert_eq!(old_labels, [(SANDBOX_LABEL.0.to_owned(), SANDBOX_LABEL.1.to_owned())]);
    }

    #[test]
    fn the_device_plugin_runs_on_labelled_nodes_whatever_their_taint() {
        let yaml = DEVICE_PLUGIN.yaml;
        assert!(yaml.contains(&format!("\n        {}: \"{}\"\n", GPU_LABEL.0, GPU_LABEL.1)), "{yaml}");
        assert!(yaml.contains("tolerations:\n        - operator: Exists\n"), "{yaml}");
    }

    #[test]
    fn an_add_on_is_applied_once_and_remembered_by_its_content() {
        let action = due(true, seen(RIGHT.0, RIGHT.1), &[RUNTIME_CLASS], false, &up()).unwrap();
        let Action::Apply { name, yaml } = &action else { panic!("not an add-on") };
        assert!(name == "runtimeclass-kata" && yaml.contains("kind: RuntimeClass"));
        assert!(yaml.contains(&format!("{}: \"{}\"", SANDBOX_LABEL.0, SANDBOX_LABEL.1)));
        let mut record = up();
        record.applied.extend(applied(&action));
        assert_eq!(due(true, seen(RIGHT.0, RIGHT.1), &[RUNTIME_CLASS], false, &record), None);
        record.applied.insert(RUNTIME_CLASS.name.into(), Digest::of(b"an earlier one"));
        assert_eq!(due(true, seen(RIGHT.0, RIGHT.1), &[RUNTIME_CLASS], false, &record), Some(action));
    }

    #[test]
    fn an_add_on_whose_object_somebody_deleted_is_applied_again() {
        let class = RUNTIME_CLASS.class.unwrap();
        let mut record = up();
        record.applied.insert(RUNTIME_CLASS.name.into(), RUNTIME_CLASS.digest());
        let due = |classes: Option<&[&str]>, recently| {
            let node = seen(RIGHT.0, RIGHT.1);
            let action = with_classes(classes, true, vec![node], &[RUNTIME_CLASS], recently, &record);
            action.map(|action| subject(&name("s1"), &action))
        };
        let apply = Some("apply/runtimeclass-kata".to_owned());
        assert_eq!(due(Some(&[]), false), apply);
        assert_eq!(due(Some(&["nvidia", "kata-qemu"]), false), apply);
        assert_eq!(due(Some(&["nvidia", class]), false), None);
        assert_eq!(due(None, false), None, "not known is not gone");
        assert_eq!(due(Some(&[]), true), None, "what the server said may be older than the last try");
        assert!(RUNTIME_CLASS.yaml.contains(&format!("\n  name: {class}\n")));
    }

    #[test]
    fn the_second_dns_server_waits_for_a_second_node_that_can_run_it() {
        let second = || NodeSeen::blank(name("s2"));
        let tainted = |taint: &str| Some(NodeSeen { taints: vec![taint.into()], ..second() });
        for (other, is_due) in [
            (None, false),
            (Some(NodeSeen { ready: false, ..second() }), false),
            (Some(NodeSeen { cordoned: Some(true), ..second() }), false),
            (tainted("nvidia.com/gpu=present:NoSchedule"), false),
            (tainted("slow:PreferNoSchedule"), true),
            (tainted("CriticalAddonsOnly=true:NoExecute"), true),
            (tainted("node-role.kubernetes.io/control-plane:NoSchedule"), true),
            (Some(second()), true),
        ] {
            let nodes = [NodeSeen::blank(name("s1"))].into_iter().chain(other.clone()).collect();
            let action = with_classes(None, true, nodes, &[DNS_REPLICAS], false, &up());
            assert_eq!(action.is_some(), is_due, "{other:?}");
        }
    }

    #[test]
    fn nothing_is_done_without_a_ready_server_or_while_one_joins_or_too_often() {
        let drifted = || seen(&[], &[]);
        assert_eq!(due(false, drifted(), &[RUNTIME_CLASS], false, &up()), None);
        assert_eq!(due(true, drifted(), &[RUNTIME_CLASS], true, &up()), None);
        assert_eq!(due(true, drifted(), &[RUNTIME_CLASS], false, &Record::default()), None);
    }
}
