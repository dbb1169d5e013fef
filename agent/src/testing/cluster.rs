//! A cluster of three servers and two workers. The integration tests include this file, too.

use muster_protocol::class::Class;
use muster_protocol::grant::{Grant, Start};
use muster_protocol::ids::{Cidr, ClusterId, Digest, NodeName, Number, Role};
use muster_protocol::keys::{Fingerprint, PublicKey, SecretKey};
use muster_protocol::manifest::{K3s, Kata, KataRequire, Manifest, Network, PlacedFile, Registration};
use muster_protocol::marker::{Marker, MarkerState, Slot};
use muster_protocol::roster::{Member, Operator, Roster};
use muster_protocol::signed::{Delegation, OnlineKey, Signed, Statement, Trust};
use std::net::Ipv4Addr;

pub(crate) struct Cluster {
    pub(crate) trust: Trust,
    pub(crate) online: OnlineKey,
}

/// The seed of the cluster's root key.
pub(crate) const ROOT: u8 = 100;

/// An online key with a delegation by the root key of this seed.
pub(crate) fn online_key(cluster: ClusterId, root: u8, number: u32) -> OnlineKey {
    let secret = SecretKey::from_seed([100 + number as u8; 32]);
    let delegation = Delegation { number, online: secret.public().verify };
    let delegation = Signed::by_key(cluster, &SecretKey::from_seed([root; 32]), &delegation);
    OnlineKey { secret, delegation, number }
}

/// Nodes 1 to 3 are servers, 4 and 5 workers.
impl Cluster {
    pub(crate) fn new() -> Self {
        let cluster = ClusterId([9; 16]);
        let root = SecretKey::from_seed([ROOT; 32]);
        Self {
            trust: Trust {
                cluster,
                cluster_name: "sharpi".into(),
                root: root.public().verify,
                recovery: Self::recovery().public(),
                build_epoch: 1_700_000_000,
            },
            online: online_key(cluster, ROOT, 1),
        }
    }

    pub(crate) fn node(&self, n: u8) -> SecretKey {
        SecretKey::from_seed([n; 32])
    }

    pub(crate) fn operator(&self) -> SecretKey {
        SecretKey::from_seed([50; 32])
    }

    pub(crate) fn recovery() -> SecretKey {
        SecretKey::from_seed([51; 32])
    }

    pub(crate) fn name(n: u8) -> NodeName {
        format!("mini-pc-{n}").parse().unwrap()
    }

    pub(crate) fn address(n: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 99, 0, 10 + n)
    }

    pub(crate) fn number(n: u64) -> Number {
        Number { delegation: 1, generation: 0, n }
    }

    pub(crate) fn sign<T: Statement>(&self, value: &T) -> Signed<T> {
        Signed::by_online(self.trust.cluster, &self.online, value)
    }

    pub(crate) fn manifest(&self, n: u8) -> Manifest {
        let role = if n <= 3 { Role::Server } else { Role::Worker };
        Manifest {
            number: Self::number(10),
            node: Self::name(n),
            key: self.node(n).public().fingerprint(),
            class: Class::MiniPc,
            role,
            cluster_name: "sharpi".into(),
            network: Network {
                macs: vec![],
                address: (role == Role::Server).then(|| Cidr { address: Self::address(n), prefix: 24 }),
                gateway: None,
                dns: vec![],
                ntp: vec![],
            },
            k3s: K3s {
                version: "v1.36.3+k3s1".into(),
                files: vec![PlacedFile {
                    path: "k3s".into(),
                    mode: 0o755,
                    digest: Digest::of(b"k3s binary"),
                    bytes: 10,
                }],
                servers: (1..=3).map(|n| (Self::name(n), Self::address(n))).collect(),
                registration: Registration::Hosts,
                move_vip: false,
                fast_failover: false,
                shared: vec![("disable".into(), vec!["traefik".into()])],
                stand_in: None,
                // These files are no programs.
                any_version: true,
            },
            kata: Some(Kata {
                version: "4.1.0".into(),
                archive: Digest::of(b"archive"),
                archive_bytes: 7,
                require: KataRequire::Files,
                stand_in: None,
                settings: vec![],
            }),
            settings: Default::default(),
            labels: vec![("muster.dev/class".into(), "mini-pc".into())],
            taints: vec![],
            authorized_keys: vec![],
            detected: None,
            registries: vec![],
            moved_to: None,
            data_disks: Vec::new(),
            expires_at: u64::MAX,
        }
    }

    pub(crate) fn roster(&self) -> Roster {
        let node = |n: u8| Member {
            name: Self::name(n),
            key: self.node(n).public(),
            role: if n <= 3 { Role::Server } else { Role::Worker },
            address: Some(Self::address(n)),
        };
        Roster {
            version: Self::number(20),
            vip: None,
            operators: vec![Operator { name: "ann".into(), key: self.operator().public() }],
            readers: vec![],
            nodes: (1..=5).map(node).collect(),
        }
    }

    pub(crate) fn servers(&self) -> Vec<PublicKey> {
        (1..=3).map(|n| self.node(n).public()).collect()
    }

    pub(crate) fn grant(&self, n: u8, fence: u64, start: Start) -> Grant {
        Grant {
            fence: Self::number(fence),
            node: Self::name(n),
            key: self.node(n).public().fingerprint(),
            start,
        }
    }
}

/// A system that was written and has not come up yet.
pub(crate) fn a_slot() -> Slot {
    Slot {
        image: Digest([1; 32]),
        uki: Digest([2; 32]),
        uki_name: "u".into(),
        kernel_release: "6.12".into(),
        written: 1,
        tries_left: 3,
        good: false,
        version: None,
        built_at: None,
        build_id: None,
    }
}

pub(crate) fn a_marker() -> Marker {
    Marker {
        sequence: 1,
        cluster: ClusterId([9; 16]),
        node: Cluster::name(1),
        key: Fingerprint([7; 10]),
        order: Cluster::number(1),
        state: MarkerState::Installed,
        slots: [Some(a_slot()), None],
        trial: None,
        reinstall_pending: false,
        newer: false,
    }
}
