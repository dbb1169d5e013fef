//! The settings in a manifest that can stop a node or cut it off.
//!
//! The provisioner gives them to one node at a time. The agent tries them, and returns to the last working ones if the
//! node does not survive. Everything else in a manifest, such as a revoked SSH key, always applies at once.

use crate::ids::{Cidr, Mac, Role, words};
use crate::image_pulls::ImagePulls;
use crate::k3s::options::{argument_name, is_for_workers};
use crate::k3s::plain;
use crate::manifest::{Manifest, Registration};
use crate::networkd::NetworkFiles;
use crate::settings::pairs;
use crate::signed::Verified;
use crate::status::Evidence;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::{format, vec, vec::Vec};
use core::net::Ipv4Addr;
use serde::{Deserialize, Serialize};

/// How long a node must keep working with new settings before the next node gets them.
pub const STEADY_MS: u64 = 30_000;

/// Settings that take effect together, and are reverted together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingsGroup {
    /// Sysctls, modules, name servers and network files. They take effect at once.
    Host,
    /// k3s's options, files, timers, proxy and registration address. They take effect when k3s starts.
    K3s,
    /// The node's address, gateway and NICs. They take effect at boot.
    Address,
}

impl SettingsGroup {
    pub const ALL: [Self; 3] = [Self::Host, Self::K3s, Self::Address];
}

words!(
    /// What an agent reports about the settings of its current manifest.
    TrialVerdict { Trying = "trying", Passed = "passed", Failed = "failed" }
);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedSettings {
    #[serde(with = "pairs")]
    pub sysctls: BTreeMap<String, String>,
    pub modules: Vec<String>,
    pub dns: Vec<Ipv4Addr>,
    /// `K3s::shared` of the manifest.
    pub shared_options: Vec<(String, Vec<String>)>,
    /// `Settings::k3s` of the manifest.
    pub dependent_options: Vec<(String, Vec<String>)>,
    #[serde(with = "pairs")]
    pub files: BTreeMap<String, String>,
    pub registration: Registration,
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub fast_failover: bool,
    pub address: Option<Cidr>,
    pub gateway: Option<Ipv4Addr>,
    pub macs: Vec<Mac>,
    #[serde(default, with = "pairs", skip_serializing_if = "BTreeMap::is_empty")]
    pub network_files: NetworkFiles,
    #[serde(default, skip_serializing_if = "ImagePulls::is_empty")]
    pub image_pulls: ImagePulls,
}

impl StagedSettings {
    pub fn of(manifest: &Manifest) -> Self {
        let Manifest { settings, network, k3s, .. } = manifest.clone();
        Self {
            sysctls: settings.sysctls,
            modules: settings.modules,
            dns: network.dns,
            shared_options: k3s.shared,
            dependent_options: settings.k3s,
            files: settings.files,
            registration: k3s.registration,
            fast_failover: k3s.fast_failover,
            address: network.address,
            gateway: network.gateway,
            macs: network.macs,
            network_files: settings.network_files,
            image_pulls: settings.image_pulls,
        }
    }

    fn write_to(self, manifest: &mut Manifest) {
        manifest.settings.sysctls = self.sysctls;
        manifest.settings.modules = self.modules;
        manifest.network.dns = self.dns;
        manifest.k3s.shared = self.shared_options;
        manifest.settings.k3s = self.dependent_options;
        manifest.settings.files = self.files;
        manifest.k3s.registration = self.registration;
        manifest.k3s.fast_failover = self.fast_failover;
        manifest.network.address = self.address;
        manifest.network.gateway = self.gateway;
        manifest.network.macs = self.macs;
        manifest.settings.network_files = self.network_files;
        manifest.settings.image_pulls = self.image_pulls;
    }

    pub fn copy_group(&mut self, group: SettingsGroup, from: &Self) {
        let from = from.clone();
        match group {
            SettingsGroup::Host => {
                self.sysctls = from.sysctls;
                self.modules = from.modules;
                self.dns = from.dns;
                self.network_files = from.network_files;
            }
            SettingsGroup::K3s => {
                self.shared_options = from.shared_options;
                self.dependent_options = from.dependent_options;
                self.files = from.files;
                self.image_pulls = from.image_pulls;
                self.registration = from.registration;
                self.fast_failover = from.fast_failover;
            }
            SettingsGroup::Address => {
                self.address = from.address;
                self.gateway = from.gateway;
                self.macs = from.macs;
            }
        }
    }

    /// Names the settings of this group that differ from `old`, and that matter to a node with this role.
    pub fn changes(&self, old: &Self, group: SettingsGroup, role: Role) -> Vec<String> {
        let old = old.entries(group, role);
        let new = self.entries(group, role);
        let changed = new.iter().filter(|(name, value)| old.get(*name) != Some(value));
        let removed = old.keys().filter(|name| !new.contains_key(*name));
        changed.map(|(name, _)| name).chain(removed).cloned().collect()
    }

    /// Whether an option differs that decides how a server stores the cluster's data. The old value may not be able to
    /// read what the new one has written, so Muster never reverts it.
    pub fn changes_datastore(&self, old: &Self) -> bool {
        self.datastore_options() != old.datastore_options()
    }

    fn options(&self) -> impl Iterator<Item = &(String, Vec<String>)> {
        self.shared_options.iter().chain(&self.dependent_options)
    }

    fn datastore_options(&self) -> Vec<&String> {
        let is_about_storage = |key: &str, value: &str| match plain(key) {
            "kube-apiserver-arg" => ["etcd-", "storage-", "encryption-", "emulated-version"]
                .iter()
                .any(|prefix| argument_name(value).starts_with(prefix)),
            key => key == "etcd-arg" || key.starts_with("datastore-"),
        };
        let mut found = Vec::new();
        for (key, values) in self.options() {
            found.extend(values.iter().filter(|value| is_about_storage(key, value)));
        }
        found
    }

    /// The value of each setting, by its name in messages.
    fn entries(&self, group: SettingsGroup, role: Role) -> BTreeMap<String, String> {
        let mut entries = BTreeMap::new();
        let mut add = |name: String, values: &[String]| drop(entries.insert(name, values.join("\n")));
        match group {
            SettingsGroup::Host => {
                for (name, value) in &self.sysctls {
                    add(format!("the sysctl {name}"), core::slice::from_ref(value));
                }
                for name in &self.modules {
                    add(format!("the module {name}"), &[]);
                }
                add("`dns`".into(), &texts(&self.dns));
                for (name, text) in &self.network_files {
                    add(format!("the network file {name}"), core::slice::from_ref(text));
                }
            }
            SettingsGroup::K3s => {
                for (key, values) in
                    self.options().filter(|(key, _)| role == Role::Server || is_for_workers(key))
                {
                    add(format!("the k3s option {key}"), values);
                }
                for (name, text) in &self.files {
                    add(format!("the k3s file {name}"), core::slice::from_ref(text));
                }
                let registration = match &self.registration {
                    Registration::Hosts => vec![],
                    Registration::Dns(name) => vec![name.clone()],
                    Registration::Vip(address) => vec![address.to_string()],
                };
                add("`registration`".into(), &registration);
                let ImagePulls { proxy, no_proxy, ca } = &self.image_pulls;
                add("`proxy`".into(), proxy.as_slice());
                add("`no_proxy`".into(), no_proxy);
                add("`ca`".into(), ca.as_slice());
                if self.fast_failover {
                    add("`fast_failover`".into(), &[]);
                }
            }
            SettingsGroup::Address => {
                add("`address`".into(), &texts(self.address.as_slice()));
                // With DHCP, a node uses the lease's gateway, and whichever NIC has a link.
                if self.address.is_some() {
                    add("`gateway`".into(), &texts(self.gateway.as_slice()));
                    add("`mac`".into(), &texts(&self.macs));
                }
            }
        }
        entries
    }
}

impl Verified<Manifest> {
    /// Puts back settings from an earlier manifest that this node has verified.
    pub fn revert_to(&mut self, settings: StagedSettings) {
        settings.write_to(self.get_mut());
    }
}

fn texts<T: ToString>(values: &[T]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}

/// Whether a node takes part in the cluster. Unlike `ready`, this ignores faults of Kata, GPUs, data disks and taints.
pub fn is_working(evidence: &Evidence) -> bool {
    let serves = evidence.etcd.as_ref().is_some_and(|etcd| etcd.voter && etcd.leader.is_some() && etcd.ready);
    evidence.k3s.as_ref().is_some_and(|k3s| k3s.unit == "active")
        && (serves || evidence.balancer == Some(true))
        && evidence.node.as_ref().is_some_and(|node| node.ready)
}
