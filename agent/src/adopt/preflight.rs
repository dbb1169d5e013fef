//! Decides whether this machine can be adopted. Pure.

use super::facts::{MachineFacts, Membership, SystemName, TRACES, Trace};
use muster_protocol::signed::Trust;

/// k3s with its images, Kata Containers, and some pods.
const ROOM: u64 = 5 << 30;
/// The Kubernetes API and the kubelet.
const PORTS: [u16; 2] = [6443, 10250];
/// k3s exits without one of these. It checks the first three in `pkg/cgroups`, and `pids` when it configures the kubelet.
const REQUIRED_CONTROLLERS: [&str; 4] = ["cpu", "cpuset", "memory", "pids"];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdoptRefusal {
    #[error("this command must be run as root\nhint: sudo muster-agent adopt")]
    NotRoot,
    #[error("systemd is not running, and Muster requires it")]
    NoSystemd,
    /// k3s itself accepts v1, but its kubelet refuses that by default since Kubernetes 1.35.
    #[error(
        "cgroup v2 is not enabled, and Kubernetes requires it\nhint: set systemd.unified_cgroup_hierarchy=1 on the kernel command line, and reboot"
    )]
    NoCgroup2,
    #[error(
        "the cgroup controller `{name}` is not available, and k3s does not start without it\nhint: remove cgroup_disable={name} from the kernel command line, and reboot; on a Raspberry Pi, add cgroup_enable={name} to /boot/firmware/cmdline.txt"
    )]
    NoCgroupController { name: &'static str },
    #[error("/var has {} MiB free, but k3s, its images and Kata Containers need {} MiB", free >> 20, ROOM >> 20)]
    NoRoom { free: u64 },
    #[error("{what} is or was installed here: {path} exists\nhint: {remove}")]
    OtherKubernetes { what: &'static str, path: &'static str, remove: &'static str },
    #[error("port {port} is already in use, and k3s needs it\nhint: find the process with ss -ltnp")]
    PortTaken { port: u16 },
    #[error(
        "this machine has no default route, and k3s does not start without one\nhint: add your router to its network configuration; on a LAN without one: ip route add default dev INTERFACE metric 4294967295"
    )]
    NoDefaultRoute,
    #[error("this machine was installed by Muster and already belongs to a cluster")]
    Installed,
    #[error(
        "this machine belongs to the cluster `{cluster}`\nhint: run muster node remove NAME on its provisioner, or muster-agent leave here"
    )]
    OtherCluster { cluster: String },
    #[error(
        "{path} has been modified and will not be overwritten\nhint: move it aside and adopt again; put your own settings in a drop-in (systemctl edit)"
    )]
    ChangedUnit { path: &'static str },
}

/// Everything that speaks against adopting this machine for the cluster of `trust`.
pub fn refusals(facts: &MachineFacts, trust: &Trust) -> Vec<AdoptRefusal> {
    let mut found = Vec::new();
    let mut refuse = |is_so: bool, refusal: AdoptRefusal| found.extend(is_so.then_some(refusal));
    refuse(!facts.is_root, AdoptRefusal::NotRoot);
    refuse(!facts.has_systemd, AdoptRefusal::NoSystemd);
    match &facts.membership {
        // k3s and its ports are ours then.
        Membership::Adopted { journal, cluster } => {
            // Leaving is completed first, and then everything is checked again.
            if journal.leaving {
                return found;
            }
            if let Some(other) = cluster.as_ref().filter(|cluster| cluster.cluster != trust.cluster) {
                refuse(true, AdoptRefusal::OtherCluster { cluster: other.cluster_name.clone() });
            }
            return found;
        }
        Membership::Installed => return [found, vec![AdoptRefusal::Installed]].concat(),
        Membership::None => {}
    }
    match &facts.cgroup_controllers {
        None => refuse(true, AdoptRefusal::NoCgroup2),
        Some(available) => {
            for name in REQUIRED_CONTROLLERS {
                refuse(!available.iter().any(|it| it == name), AdoptRefusal::NoCgroupController { name });
            }
        }
    }
    if let Some(free) = facts.free_bytes {
        refuse(free < ROOM, AdoptRefusal::NoRoom { free });
    }
    for Trace { what, paths, remove } in TRACES {
        // A unit alone is no other k3s: `leave` keeps one that the owner has changed.
        let path =
            paths.iter().find(|path| facts.traces.contains(path) && !facts.changed_units.contains(path));
        found.extend(path.map(|path| AdoptRefusal::OtherKubernetes { what, path, remove }));
    }
    if !found.iter().any(|refusal| matches!(refusal, AdoptRefusal::OtherKubernetes { .. })) {
        found.extend(facts.changed_units.iter().map(|path| AdoptRefusal::ChangedUnit { path }));
    }
    found.extend(facts.lacks_default_route.then_some(AdoptRefusal::NoDefaultRoute));
    let taken = PORTS.into_iter().filter(|port| facts.listening.contains(port));
    found.extend(taken.map(|port| AdoptRefusal::PortTaken { port }));
    found
}

/// The warning for an OS release that Muster was not written for. Its name alone is no reason to refuse it.
pub fn describe_untested_system(system: &SystemName) -> Option<String> {
    // DGX OS 7 calls itself Ubuntu 24.04.
    let is_known = matches!(
        (system.id.as_str(), system.version.as_str()),
        ("debian", "12" | "13") | ("ubuntu", "24.04")
    );
    let name = if system.pretty.is_empty() { "this OS" } else { &system.pretty };
    (!is_known).then(|| format!("Muster is not tested with {name}\nhint: once the node is ready, muster verify checks that it runs pods"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::adopted::journal::Journal;
    use crate::testing::Cluster;
    use muster_protocol::ids::ClusterId;

    fn spark() -> MachineFacts {
        MachineFacts {
            is_root: true,
            has_systemd: true,
            cgroup_controllers: Some(REQUIRED_CONTROLLERS.map(Into::into).into()),
            system: SystemName {
                id: "ubuntu".into(),
                version: "24.04".into(),
                pretty: "Ubuntu 24.04.3 LTS".into(),
            },
            free_bytes: Some(900 << 30),
            listening: vec![22, 631],
            ..MachineFacts::default()
        }
    }

    #[test]
    fn an_untested_release_gets_only_a_warning() {
        for (id, version, is_untested) in [
            ("debian", "12", false),
            ("debian", "13", false),
            ("ubuntu", "24.04", false),
            ("ubuntu", "26.04", true),
            ("", "", true),
        ] {
            let system = SystemName { id: id.into(), version: version.into(), pretty: String::new() };
            assert_eq!(describe_untested_system(&system).is_some(), is_untested, "{system:?}");
            assert_eq!(refusals(&MachineFacts { system, ..spark() }, &Cluster::new().trust), []);
        }
    }

    #[test]
    fn a_missing_cgroup_controller_is_refused_by_name() {
        // The first line is the default of Raspberry Pi OS.
        for (available, name) in
            [("cpuset cpu io pids", "memory"), ("cpuset memory pids", "cpu"), ("cpuset cpu memory", "pids")]
        {
            let cgroup_controllers = Some(available.split(' ').map(Into::into).collect());
            let refused = refusals(&MachineFacts { cgroup_controllers, ..spark() }, &Cluster::new().trust);
            assert_eq!(refused, [AdoptRefusal::NoCgroupController { name }]);
        }
    }

    #[test]
    fn every_other_kubernetes_is_refused_with_the_way_to_remove_it() {
        let trust = Cluster::new().trust;
        for trace in TRACES {
            for path in trace.paths {
                let refused = refusals(&MachineFacts { traces: vec![path], ..spark() }, &trust);
                let [refusal] = &refused[..] else { panic!("{path}: {refused:?}") };
                let text = refusal.to_string();
                assert!(text.contains(path) && text.contains(trace.remove), "{text}");
            }
        }
        let refused = refusals(&MachineFacts { listening: vec![6443, 10250], ..spark() }, &trust);
        assert_eq!(refused, PORTS.map(|port| AdoptRefusal::PortTaken { port }));
    }

    #[test]
    fn everything_that_is_wrong_is_told_at_once() {
        let refused = refusals(&MachineFacts::default(), &Cluster::new().trust);
        assert_eq!(refused.len(), 3, "{refused:?}");
        let isolated =
            refusals(&MachineFacts { lacks_default_route: true, ..spark() }, &Cluster::new().trust);
        assert_eq!(isolated, [AdoptRefusal::NoDefaultRoute]);
        let full = refusals(&MachineFacts { free_bytes: Some(1 << 30), ..spark() }, &Cluster::new().trust);
        assert!(
            full[0].to_string().contains("1024 MiB free, but k3s, its images and Kata Containers need 5120"),
            "{}",
            full[0]
        );
    }

    #[test]
    fn an_adopted_machine_goes_on_with_its_own_cluster_only() {
        let trust = Cluster::new().trust;
        let adopted = |leaving, cluster: &Trust| MachineFacts {
            // Its own k3s.
            traces: vec!["/var/lib/rancher/k3s"],
            listening: vec![10250],
            membership: Membership::Adopted {
                journal: Journal { leaving, ..Journal::default() },
                cluster: Some(cluster.clone()),
            },
            ..spark()
        };
        assert_eq!(refusals(&adopted(false, &trust), &trust), []);
        let other = Trust { cluster: ClusterId([1; 16]), cluster_name: "other".into(), ..trust.clone() };
        let refused = refusals(&adopted(false, &other), &trust);
        assert_eq!(refused, [AdoptRefusal::OtherCluster { cluster: "other".into() }]);
        assert_eq!(refusals(&adopted(true, &other), &trust), [], "it has left the other one");
        let installed = MachineFacts { membership: Membership::Installed, ..spark() };
        assert_eq!(refusals(&installed, &trust), [AdoptRefusal::Installed]);
    }
}
