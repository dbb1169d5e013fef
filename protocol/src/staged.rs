//! The settings in a manifest that can stop a node or cut it off.
//!
//! The provisioner gives them to one node at a time. The agent tries them, and returns to the last working ones if the
//! node does not survive. Everything else in a manifest, such as a revoked SSH key, always applies at once.

use crate::ids::{Cidr, Mac, Role, words};
use crate::image_pulls::ImagePulls;
use crate::k3s::options::{argument_name, is_for_workers};
use crate::k3s::plain;
use crate::manifest::{K3s, Manifest, Network, Registration};
use crate::networkd::NetworkFiles;
use crate::settings::{Settings, pairs};
use crate::signed::Verified;
use crate::status::Evidence;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::{vec, vec::Vec};
use core::net::Ipv4Addr;
use serde::{Deserialize, Serialize};

/// How long a node must keep working with new settings if nobody sees its kubelet's heartbeats. By default, Kubernetes
/// calls a silent Node Ready for 50 s, checks every 5 s, and the agent reads the result up to 5 s later.
pub const STEADY_MS: u64 = 65_000;
/// The same, once a heartbeat later than the change was seen.
pub const STEADY_WITH_HEARTBEAT_MS: u64 = 30_000;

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
    /// The groups that go to one node at a time.
    const ROLLED_OUT: [Self; 2] = [Self::Host, Self::K3s];
}

/// One kind of value in [`StagedSettings`]. Some have named entries, such as each sysctl.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    Sysctls,
    Modules,
    Dns,
    NetworkFiles,
    K3sOptions,
    K3sFiles,
    Registration,
    Proxy,
    NoProxy,
    Ca,
    FastFailover,
    Address,
    Gateway,
    Macs,
}

impl Setting {
    pub fn group(self) -> SettingsGroup {
        self.describe().0
    }

    /// What messages call one entry. `entry` is empty for a setting with a single value.
    fn label(self, entry: &str) -> String {
        [self.describe().1, entry].concat()
    }

    fn describe(self) -> (SettingsGroup, &'static str) {
        use SettingsGroup::{Address, Host, K3s};
        match self {
            Self::Sysctls => (Host, "the sysctl "),
            Self::Modules => (Host, "the module "),
            Self::Dns => (Host, "`dns`"),
            Self::NetworkFiles => (Host, "the network file "),
            Self::K3sOptions => (K3s, "the k3s option "),
            Self::K3sFiles => (K3s, "the k3s file "),
            Self::Registration => (K3s, "`registration`"),
            Self::Proxy => (K3s, "`proxy`"),
            Self::NoProxy => (K3s, "`no_proxy`"),
            Self::Ca => (K3s, "`ca`"),
            Self::FastFailover => (K3s, "`fast_failover`"),
            Self::Address => (Address, "`address`"),
            Self::Gateway => (Address, "`gateway`"),
            Self::Macs => (Address, "`mac`"),
        }
    }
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

// These functions list every field, so a new one does not compile until each of them handles it.
impl StagedSettings {
    /// A field that is ignored here reaches all nodes at once, and is never reverted.
    pub fn of(manifest: &Manifest) -> Self {
        let Manifest {
            settings,
            network,
            k3s,
            number: _,
            node: _,
            key: _,
            class: _,
            role: _,
            cluster_name: _,
            kata: _,
            labels: _,
            taints: _,
            authorized_keys: _,
            detected: _,
            registries: _,
            moved_to: _,
            data_disks: _,
            expires_at: _,
        } = manifest;
        let Settings {
            sysctls,
            modules,
            files,
            k3s: dependent_options,
            network_files,
            image_pulls,
            ntp_names: _,
            retry_before: _,
        } = settings.clone();
        let Network { macs, address, gateway, dns, ntp: _ } = network.clone();
        let K3s {
            shared: shared_options,
            registration,
            fast_failover,
            version: _,
            files: _,
            servers: _,
            move_vip: _,
            stand_in: _,
            any_version: _,
        } = k3s.clone();
        Self {
            sysctls,
            modules,
            dns,
            shared_options,
            dependent_options,
            files,
            registration,
            fast_failover,
            address,
            gateway,
            macs,
            network_files,
            image_pulls,
        }
    }

    fn write_to(self, manifest: &mut Manifest) {
        let Manifest { settings, network, k3s, .. } = manifest;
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
        } = self;
    }

    pub fn copy_group(&mut self, group: SettingsGroup, from: &Self) {
        self.copy_entries(from, &Selection(&|setting, _| setting.group() == group));
    }

    /// A copy without the entries that have these labels. The registration address and the address group stay.
    #[must_use]
    pub fn without(&self, is_dropped: impl Fn(&String) -> bool) -> Self {
        let blank = Self {
            sysctls: BTreeMap::new(),
            modules: Vec::new(),
            dns: Vec::new(),
            shared_options: Vec::new(),
            dependent_options: Vec::new(),
            files: BTreeMap::new(),
            fast_failover: false,
            network_files: BTreeMap::new(),
            image_pulls: ImagePulls::default(),
            ..self.clone()
        };
        let mut rest = self.clone();
        rest.copy_entries(&blank, &Selection(&|setting, entry| is_dropped(&setting.label(entry))));
        rest
    }

    /// Names the settings of this group that differ from `old`, and that matter to a node with this role.
    pub fn changes(&self, old: &Self, group: SettingsGroup, role: Role) -> Vec<String> {
        self.differences(old, &[group], role)
    }

    fn differences(&self, old: &Self, groups: &[SettingsGroup], role: Role) -> Vec<String> {
        if self == old {
            return Vec::new();
        }
        let old = old.entries(groups, role);
        let new = self.entries(groups, role);
        let changed = new.iter().filter(|(name, value)| old.get(*name) != Some(value));
        let removed = old.keys().filter(|name| !new.contains_key(*name));
        changed.map(|(name, _)| name).chain(removed).cloned().collect()
    }

    #[deny(unused_variables)]
    fn copy_entries(&mut self, from: &Self, selection: &Selection<'_>) {
        let Self {
            sysctls,
            modules,
            dns,
            shared_options,
            dependent_options,
            files,
            registration,
            fast_failover,
            address,
            gateway,
            macs,
            network_files,
            image_pulls: ImagePulls { proxy, no_proxy, ca },
        } = self;
        selection.copy_map(Setting::Sysctls, sysctls, &from.sysctls);
        selection.copy_list(Setting::Modules, modules, &from.modules, |name| name);
        selection.copy_value(Setting::Dns, dns, &from.dns);
        selection.copy_map(Setting::NetworkFiles, network_files, &from.network_files);
        selection.copy_list(Setting::K3sOptions, shared_options, &from.shared_options, |(key, _)| key);
        selection.copy_list(Setting::K3sOptions, dependent_options, &from.dependent_options, |(key, _)| key);
        selection.copy_map(Setting::K3sFiles, files, &from.files);
        selection.copy_value(Setting::Registration, registration, &from.registration);
        selection.copy_value(Setting::Proxy, proxy, &from.image_pulls.proxy);
        selection.copy_value(Setting::NoProxy, no_proxy, &from.image_pulls.no_proxy);
        selection.copy_value(Setting::Ca, ca, &from.image_pulls.ca);
        selection.copy_value(Setting::FastFailover, fast_failover, &from.fast_failover);
        selection.copy_value(Setting::Address, address, &from.address);
        selection.copy_value(Setting::Gateway, gateway, &from.gateway);
        selection.copy_value(Setting::Macs, macs, &from.macs);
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

    /// The value of each entry, by its label.
    #[deny(unused_variables)]
    fn entries(&self, groups: &[SettingsGroup], role: Role) -> BTreeMap<String, String> {
        let Self {
            sysctls,
            modules,
            dns,
            shared_options,
            dependent_options,
            files,
            registration,
            fast_failover,
            address,
            gateway,
            macs,
            network_files,
            image_pulls: ImagePulls { proxy, no_proxy, ca },
        } = self;
        let mut entries = BTreeMap::new();
        let mut add = |setting: Setting, entry: &str, values: &[String]| {
            if groups.contains(&setting.group()) {
                entries.insert(setting.label(entry), values.join("\n"));
            }
        };
        for (setting, map) in
            [(Setting::Sysctls, sysctls), (Setting::NetworkFiles, network_files), (Setting::K3sFiles, files)]
        {
            for (name, value) in map {
                add(setting, name, core::slice::from_ref(value));
            }
        }
        for name in modules {
            add(Setting::Modules, name, &[]);
        }
        add(Setting::Dns, "", &texts(dns));
        for (key, values) in shared_options.iter().chain(dependent_options) {
            if role == Role::Server || is_for_workers(key) {
                add(Setting::K3sOptions, key, values);
            }
        }
        let registration = match registration {
            Registration::Hosts => vec![],
            Registration::Dns(name) => vec![name.clone()],
            Registration::Vip(address) => vec![address.to_string()],
        };
        add(Setting::Registration, "", &registration);
        add(Setting::Proxy, "", proxy.as_slice());
        add(Setting::NoProxy, "", no_proxy);
        add(Setting::Ca, "", ca.as_slice());
        if *fast_failover {
            add(Setting::FastFailover, "", &[]);
        }
        add(Setting::Address, "", &texts(address.as_slice()));
        // With DHCP, a node uses the lease's gateway, and whichever NIC has a link.
        if address.is_some() {
            add(Setting::Gateway, "", &texts(gateway.as_slice()));
            add(Setting::Macs, "", &texts(macs));
        }
        entries
    }
}

/// What a node with this role was given in one trial. The address group does not count.
#[derive(Debug, Clone, Copy)]
pub struct SettingsChange<'a> {
    pub before: &'a StagedSettings,
    pub after: &'a StagedSettings,
    pub role: Role,
}

impl SettingsChange<'_> {
    /// Names the entries in which a node would get a part of this change, if it went from `running` to `next`. A new
    /// install runs nothing yet.
    pub fn find_in(&self, next: &StagedSettings, running: Option<&StagedSettings>) -> Vec<String> {
        let mut found = Vec::new();
        if running == Some(next) {
            return found;
        }
        for group in SettingsGroup::ROLLED_OUT {
            let changes = self.after.changes(self.before, group, self.role);
            if changes.is_empty() {
                continue;
            }
            let all = [self.before, self.after, running.unwrap_or(self.before), next];
            let all = all.map(|settings| settings.entries(&[group], Role::Server));
            // What was removed in this group may have been that machine's own.
            let counts_removals = running.is_some() || group != SettingsGroup::Host;
            found.extend(changes.into_iter().filter(|label| {
                let [before, after, from, to] = all.each_ref().map(|entries| split_values(label, entries));
                let moves =
                    |old: &[&str], new: &[&str], value: &&str| new.contains(value) && !old.contains(value);
                match after.iter().any(|value| !before.contains(value)) {
                    true => after.iter().any(|it| moves(&before, &after, it) && moves(&from, &to, it)),
                    false => {
                        counts_removals
                            && before.iter().any(|it| moves(&after, &before, it) && moves(&to, &from, it))
                    }
                }
            }));
        }
        found
    }

    /// Leaves those entries of `next` as they are in `running`, or as they were before this change.
    pub fn withhold(&self, next: &mut StagedSettings, running: Option<&StagedSettings>) {
        let labels = self.find_in(next, running);
        if labels.is_empty() {
            return;
        }
        let selection = Selection(&|setting, entry| labels.contains(&setting.label(entry)));
        next.copy_entries(running.unwrap_or(self.before), &selection);
    }
}

/// The arguments of a k3s option count one by one, because other arguments can be added, or differ between machines.
fn split_values<'a>(label: &str, entries: &'a BTreeMap<String, String>) -> Vec<&'a str> {
    match entries.get(label) {
        Some(values) if label.starts_with(Setting::K3sOptions.describe().1) => values.lines().collect(),
        value => value.map(String::as_str).into_iter().collect(),
    }
}

/// Says which entries to copy. A selected entry that the source lacks is removed.
struct Selection<'a>(&'a dyn Fn(Setting, &str) -> bool);

impl Selection<'_> {
    fn copy_value<T: Clone>(&self, setting: Setting, to: &mut T, from: &T) {
        if self.0(setting, "") {
            *to = from.clone();
        }
    }

    fn copy_map(&self, setting: Setting, to: &mut BTreeMap<String, String>, from: &BTreeMap<String, String>) {
        to.retain(|name, _| !self.0(setting, name));
        to.extend(from.clone().into_iter().filter(|(name, _)| self.0(setting, name)));
    }

    /// A copied entry keeps its position, because modules are loaded in order.
    fn copy_list<T: Clone>(&self, setting: Setting, to: &mut Vec<T>, from: &[T], name: fn(&T) -> &String) {
        to.retain(|entry| !self.0(setting, name(entry)));
        for (index, entry) in from.iter().enumerate().filter(|(_, entry)| self.0(setting, name(entry))) {
            to.insert(index.min(to.len()), entry.clone());
        }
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

#[cfg(test)]
mod tests;
