//! Looks at what decides whether this machine can be adopted. Changes nothing.

use crate::node::adopted::journal::{Journal, UNITS, is_replaced};
use crate::state::{MANIFEST, Root, StateError};
use muster_protocol::signed::Trust;

const CGROUP_CONTROLLERS: &str = "/sys/fs/cgroup/cgroup.controllers";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MachineFacts {
    pub is_root: bool,
    pub has_systemd: bool,
    /// The controllers of cgroup v2. `None`: the system uses v1, alone or beside v2.
    pub cgroup_controllers: Option<Vec<String>>,
    pub system: SystemName,
    /// Free bytes below `/var`, if known.
    pub free_bytes: Option<u64>,
    /// Which paths of [`TRACES`] exist.
    pub traces: Vec<&'static str>,
    /// Which of Muster's units exist with other contents than Muster writes.
    pub changed_units: Vec<&'static str>,
    /// TCP ports on which a program listens.
    pub listening: Vec<u16>,
    pub lacks_default_route: bool,
    /// The firewall that is switched on, if any.
    pub firewall: Option<&'static str>,
    pub membership: Membership,
}

/// From `/etc/os-release`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SystemName {
    pub id: String,
    pub version: String,
    /// For operators, such as `Debian GNU/Linux 13 (trixie)`.
    pub pretty: String,
}

/// What Muster has done on this machine so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Membership {
    #[default]
    None,
    /// Its whole system was installed by Muster.
    Installed,
    /// It was adopted, at least in part.
    Adopted { journal: Journal, cluster: Option<Trust> },
}

/// What another Kubernetes leaves on a disk.
#[derive(Debug, PartialEq, Eq)]
pub struct Trace {
    pub what: &'static str,
    pub paths: &'static [&'static str],
    pub remove: &'static str,
}

pub const TRACES: &[Trace] = &[
    Trace {
        what: "k3s",
        paths: &[
            "/var/lib/rancher/k3s",
            "/etc/rancher/k3s",
            "/usr/local/bin/k3s",
            "/etc/systemd/system/k3s.service",
            "/etc/systemd/system/k3s-agent.service",
        ],
        remove: "remove it with k3s-uninstall.sh or k3s-agent-uninstall.sh",
    },
    Trace {
        what: "RKE2",
        paths: &["/var/lib/rancher/rke2", "/etc/rancher/rke2", "/usr/local/bin/rke2"],
        remove: "remove it with rke2-uninstall.sh",
    },
    Trace {
        what: "MicroK8s",
        paths: &["/var/snap/microk8s", "/snap/microk8s"],
        remove: "snap remove --purge microk8s",
    },
    Trace {
        what: "k0s",
        paths: &["/var/lib/k0s", "/etc/k0s", "/usr/local/bin/k0s"],
        remove: "k0s stop, then k0s reset",
    },
    Trace {
        what: "Kubernetes",
        paths: &["/etc/kubernetes", "/var/lib/kubelet"],
        remove: "kubeadm reset, then remove the packages, /etc/kubernetes and /var/lib/kubelet",
    },
    Trace {
        what: "Kata Containers",
        paths: &["/opt/kata"],
        remove: "remove it; Muster installs its own version there",
    },
];

pub fn look(root: &Root) -> Result<MachineFacts, StateError> {
    let text = |path: &str| {
        String::from_utf8_lossy(&root.read(path).ok().flatten().unwrap_or_default()).into_owned()
    };
    let mut listening = [text("/proc/net/tcp"), text("/proc/net/tcp6")]
        .iter()
        .flat_map(|table| listeners(table))
        .collect::<Vec<_>>();
    listening.sort_unstable();
    listening.dedup();
    Ok(MachineFacts {
        is_root: nix::unistd::geteuid().is_root(),
        has_systemd: root.exists("/run/systemd/system"),
        cgroup_controllers: root
            .exists(CGROUP_CONTROLLERS)
            .then(|| text(CGROUP_CONTROLLERS).split_whitespace().map(Into::into).collect()),
        system: system_name(&text("/etc/os-release")),
        free_bytes: root.free_bytes(),
        traces: TRACES
            .iter()
            .flat_map(|trace| trace.paths)
            .filter(|path| root.exists(path))
            .copied()
            .collect(),
        changed_units: UNITS.into_iter().filter(|path| is_replaced(root, path)).collect(),
        listening,
        lacks_default_route: lacks_default_route(&text("/proc/net/route")),
        firewall: firewall(root, &text("/etc/ufw/ufw.conf")),
        membership: membership(root)?,
    })
}

fn membership(root: &Root) -> Result<Membership, StateError> {
    Ok(match Journal::load(root)? {
        Some(journal) => Membership::Adopted { journal, cluster: root.trust()? },
        None if root.exists(MANIFEST) => Membership::Installed,
        None => Membership::None,
    })
}

fn system_name(os_release: &str) -> SystemName {
    let value = |key: &str| {
        let line = os_release.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        line.unwrap_or_default().trim_matches(['"', '\'']).to_owned()
    };
    SystemName { id: value("ID"), version: value("VERSION_ID"), pretty: value("PRETTY_NAME") }
}

/// Local ports in state `0A`, which is LISTEN, of `/proc/net/tcp`.
fn listeners(table: &str) -> Vec<u16> {
    let port = |line: &str| {
        let mut words = line.split_whitespace().skip(1);
        let (local, state) = (words.next()?, words.nth(1)?);
        let port = u16::from_str_radix(local.rsplit_once(':')?.1, 16).ok()?;
        (state == "0A").then_some(port)
    };
    table.lines().filter_map(port).collect()
}

/// The first line of `/proc/net/route` names the columns, and the second column is the destination.
fn lacks_default_route(table: &str) -> bool {
    !table.is_empty() && !table.lines().any(|line| line.split_whitespace().nth(1) == Some("00000000"))
}

/// By what starts it at boot.
fn firewall(root: &Root, ufw: &str) -> Option<&'static str> {
    let starts = |unit: &str| {
        ["sysinit", "multi-user"]
            .iter()
            .any(|target| root.exists(&format!("/etc/systemd/system/{target}.target.wants/{unit}.service")))
    };
    if ufw.lines().any(|line| line.trim() == "ENABLED=yes") {
        Some("ufw")
    } else {
        ["nftables", "firewalld"].into_iter().find(|unit| starts(unit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    #[test]
    fn listening_ports_are_read_and_connections_are_not() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
            \x20  0: 00000000:192B 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1 1\n\
            \x20  1: 0100007F:280A 0100007F:9C40 01 00000000:00000000 00:00000000 00000000     0        0 1 1\n";
        assert_eq!(listeners(table), [6443]);
        let six =
            "   0: 00000000000000000000000000000000:280A 00000000000000000000000000000000:0000 0A 0 0\n";
        assert_eq!(listeners(six), [10250]);
    }

    #[test]
    fn a_route_to_the_lan_is_no_default_route() {
        let lan = "Iface\tDestination\tGateway\tFlags\neth0\t00004D0A\t00000000\t0001\n";
        assert!(lacks_default_route(lan));
        assert!(!lacks_default_route(&format!("{lan}eth0\t00000000\t01004D0A\t0003\n")));
        assert!(!lacks_default_route(""), "that is not known");
    }

    #[test]
    fn a_machine_is_described_by_its_files() {
        let root = scratch();
        root.write(
            "/etc/os-release",
            b"PRETTY_NAME=\"Ubuntu 24.04.3 LTS\"\nID=ubuntu\nVERSION_ID=\"24.04\"\n",
            0o644,
        )
        .unwrap();
        root.write("/etc/ufw/ufw.conf", b"# x\nENABLED=yes\n", 0o644).unwrap();
        root.write("/var/lib/rancher/k3s/x", b"", 0o644).unwrap();
        let facts = look(&root).unwrap();
        assert_eq!((facts.system.id.as_str(), facts.system.version.as_str()), ("ubuntu", "24.04"));
        assert_eq!((facts.firewall, facts.membership), (Some("ufw"), Membership::None));
        assert_eq!(facts.traces, ["/var/lib/rancher/k3s"]);
        assert!(!facts.has_systemd && facts.cgroup_controllers.is_none());
        root.write(CGROUP_CONTROLLERS, b"cpuset pids\n", 0o644).unwrap();
        assert_eq!(look(&root).unwrap().cgroup_controllers.unwrap(), ["cpuset", "pids"]);
    }
}
