//! Describes each key of `cluster.toml` once: how an edit reaches the nodes, what their agents must support, and whether
//! its value may be a secret. A key of [`wire`] without a row here does not compile.

use super::checked::Config;
use super::wire;
use crate::api::apply::{Edit, When};
use Needs::{AnyAgent, CheckedOnUse, IgnoredWithout};
use Rollout::{AtOnce, NewImage, Staged, Upgrade};
use Secrecy::{Public, Secret, SecretValues};
use muster_protocol::capability::Capability::{
    self, DataDisks, FastFailover, HttpPort, ImagePulls, KataSettings, NetworkFiles, NodeSettings, OsUpdate,
    Rename,
};
use muster_protocol::ids::NodeName;
use muster_protocol::k3s::plain;
use muster_protocol::settings::{Settings, linked_directories};
use muster_protocol::staged::{Setting, SettingsGroup};
use std::collections::BTreeSet;

pub struct Key {
    pub section: &'static str,
    pub name: &'static str,
    pub rollout: Rollout,
    pub secrecy: Secrecy,
    pub needs: Needs,
}

/// How an edit reaches the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rollout {
    /// Without a trial, so it must be unable to stop a node. Also for keys that no node gets.
    AtOnce,
    /// With the trial of this setting's group.
    Staged(Setting),
    Upgrade,
    NewImage,
}

/// What a support bundle may show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Secrecy {
    Public,
    Secret,
    /// A table of which only the keys are public.
    SecretValues,
}

#[derive(Clone, Copy)]
pub enum Needs {
    AnyAgent,
    /// An agent without this capability ignores the key. The function names what such a node misses, for `muster status`.
    IgnoredWithout(Capability, fn(&DeclaredNode<'_>) -> Vec<String>),
    /// The code that uses the key has its own refusal or warning for an agent without this capability.
    CheckedOnUse(Capability),
}

/// What `cluster.toml` says for one node.
pub struct DeclaredNode<'a> {
    pub config: &'a Config,
    pub settings: Settings,
    pub is_adopted: bool,
}

/// Makes [`KEYS`]. Each section names its type in [`wire`], and in brackets those fields that are sections themselves.
macro_rules! keys {
    ($($section:literal: $table:ident [$($inner:ident),*] { $($name:ident: $rollout:expr, $secrecy:expr, $needs:expr;)* })+) => {
        pub const KEYS: &[Key] = &[$($(
            Key { section: $section, name: stringify!($name), rollout: $rollout, secrecy: $secrecy, needs: $needs },
        )*)+];

        // If this pattern "requires `..`" or lacks a field, add the new key's row below.
        $(const _: fn(&wire::$table) = |wire::$table { $($inner: _,)* $($name: _,)* }| ();)+
    };
}

keys! {
    "": File [cluster, provisioner, node, network, k3s, kata, ssh, image, registries, image_pulls, hardware, manifests, machine] {}
    "cluster": Cluster [] {
        name: AtOnce, Public, AnyAgent;
        topology: AtOnce, Public, AnyAgent;
    }
    "provisioner": Provisioner [] {
        interface: AtOnce, Public, AnyAgent;
        dhcp: AtOnce, Public, AnyAgent;
        user: AtOnce, Public, AnyAgent;
        api_port: AtOnce, Public, AnyAgent;
        http_port: AtOnce, Public, CheckedOnUse(HttpPort);
        clock: AtOnce, Public, AnyAgent;
    }
    "node": Node [] {
        sysctls: Staged(Setting::Sysctls), Public, SYSCTLS;
        modules: Staged(Setting::Modules), Public, MODULES;
        network_files: Staged(Setting::NetworkFiles), Secret, NETWORK_FILES;
    }
    "network": Network [] {
        gateway: Staged(Setting::Gateway), Public, AnyAgent;
        dns: Staged(Setting::Dns), Public, AnyAgent;
        ntp: AtOnce, Public, NTP_NAMES;
        dhcp_pool: AtOnce, Public, AnyAgent;
    }
    "k3s": K3s [] {
        version: Upgrade, Public, AnyAgent;
        registration: Staged(Setting::Registration), Public, AnyAgent;
        move_vip: AtOnce, Public, CheckedOnUse(OsUpdate);
        workers_at_once: AtOnce, Public, AnyAgent;
        files: Staged(Setting::K3sFiles), Secret, K3S_FILES;
        extra: Staged(Setting::K3sOptions), SecretValues, IgnoredWithout(NodeSettings, name_dependent_options);
        fast_failover: Staged(Setting::FastFailover), Public, FAST_FAILOVER;
    }
    "kata": Kata [] {
        version: Upgrade, Public, AnyAgent;
        require: AtOnce, Public, AnyAgent;
        sha256: AtOnce, Secret, AnyAgent;
        hypervisor: AtOnce, Secret, CheckedOnUse(KataSettings);
        agent: AtOnce, Secret, CheckedOnUse(KataSettings);
        runtime: AtOnce, Secret, CheckedOnUse(KataSettings);
    }
    "ssh": Ssh [] {
        authorized_keys: AtOnce, Secret, AnyAgent;
    }
    "image": Image [] {
        kernel_args: NewImage, Secret, CheckedOnUse(OsUpdate);
        packages: NewImage, Public, CheckedOnUse(OsUpdate);
        kernel: NewImage, Public, CheckedOnUse(OsUpdate);
        nvidia: NewImage, Public, CheckedOnUse(OsUpdate);
        spark: NewImage, Public, CheckedOnUse(OsUpdate);
    }
    "registries": Registry [] {
        mirrors: AtOnce, Secret, AnyAgent;
        username: AtOnce, Secret, AnyAgent;
        password: AtOnce, Secret, AnyAgent;
    }
    "image_pulls": ImagePulls [] {
        proxy: Staged(Setting::Proxy), Secret, IMAGE_PULLS;
        no_proxy: Staged(Setting::NoProxy), Secret, IMAGE_PULLS;
        ca: Staged(Setting::Ca), Secret, IMAGE_PULLS;
    }
    "hardware": Hardware [] {
        class: AtOnce, Public, AnyAgent;
        vendor: AtOnce, Public, AnyAgent;
        product: AtOnce, Public, AnyAgent;
    }
    "manifests": Workload [] {
        path: AtOnce, Public, CheckedOnUse(Capability::Workloads);
        apply: AtOnce, Public, CheckedOnUse(Capability::Workloads);
        namespace: AtOnce, Public, CheckedOnUse(Capability::Workloads);
    }
    "machine": Machine [data_disks] {
        name: AtOnce, Public, CheckedOnUse(Rename);
        class: AtOnce, Public, AnyAgent;
        role: AtOnce, Public, AnyAgent;
        mac: Staged(Setting::Macs), Public, AnyAgent;
        serial: AtOnce, Public, AnyAgent;
        address: Staged(Setting::Address), Public, AnyAgent;
        disk: AtOnce, Public, AnyAgent;
        install: AtOnce, Public, AnyAgent;
        replace: AtOnce, Public, AnyAgent;
        os: AtOnce, Public, AnyAgent;
        sandbox: Upgrade, Public, AnyAgent;
        labels: AtOnce, Secret, AnyAgent;
        taints: AtOnce, Public, AnyAgent;
        sysctls: Staged(Setting::Sysctls), Public, SYSCTLS;
        modules: Staged(Setting::Modules), Public, MODULES;
        network_files: Staged(Setting::NetworkFiles), Secret, NETWORK_FILES;
        free_memory: Staged(Setting::K3sOptions), Public, AnyAgent;
        quirks: AtOnce, Public, AnyAgent;
    }
    "machine.data_disks": DataDisk [] {
        serial: AtOnce, Public, CheckedOnUse(DataDisks);
        wwn: AtOnce, Public, CheckedOnUse(DataDisks);
        mount: AtOnce, Public, CheckedOnUse(DataDisks);
    }
}

const SYSCTLS: Needs =
    IgnoredWithout(NodeSettings, |it| name_if(!it.settings.sysctls.is_empty(), "`sysctls`"));
const MODULES: Needs =
    IgnoredWithout(NodeSettings, |it| name_if(!it.settings.modules.is_empty(), "`modules`"));
const NTP_NAMES: Needs =
    IgnoredWithout(NodeSettings, |it| name_if(!it.settings.ntp_names.is_empty(), "names in `ntp`"));
const K3S_FILES: Needs =
    IgnoredWithout(NodeSettings, |it| name_if(!it.settings.files.is_empty(), "[k3s.files]"));
const FAST_FAILOVER: Needs =
    IgnoredWithout(FastFailover, |it| name_if(it.config.k3s.fast_failover, "`fast_failover`"));
const IMAGE_PULLS: Needs =
    IgnoredWithout(ImagePulls, |it| name_if(!it.settings.image_pulls.is_empty(), "[image_pulls]"));
const NETWORK_FILES: Needs = IgnoredWithout(NetworkFiles, |it| {
    name_if(!it.is_adopted && !it.settings.network_files.is_empty(), "`network_files`")
});

fn name_if(is_set: bool, name: &str) -> Vec<String> {
    Vec::from_iter(is_set.then(|| name.into()))
}

fn name_dependent_options(node: &DeclaredNode<'_>) -> Vec<String> {
    // An old agent comes with an old node image.
    let linked = linked_directories(&node.config.k3s.extra).into_iter().filter(|_| !node.is_adopted);
    let options = node.settings.k3s.iter().map(|(key, _)| plain(key)).chain(linked.map(|(key, _)| key));
    options.map(|key| format!("`{key}`")).collect()
}

pub fn find_key(section: &str, name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.section == section && key.name == name)
}

impl DeclaredNode<'_> {
    /// Names the settings that an agent with these capabilities ignores.
    pub fn name_ignored(&self, supports: impl Fn(Capability) -> bool) -> Vec<String> {
        let ignored = KEYS.iter().flat_map(|key| match key.needs {
            IgnoredWithout(capability, name) if !supports(capability) => name(self),
            IgnoredWithout(..) | CheckedOnUse(_) | AnyAgent => Vec::new(),
        });
        let mut named = BTreeSet::new();
        ignored.filter(|name| named.insert(name.clone())).collect()
    }
}

impl Edit {
    pub fn restarts_k3s_on(&self, node: &NodeName) -> bool {
        matches!(self.rollout(), Staged(setting) if setting.group() == SettingsGroup::K3s)
            && self.machine.as_ref().is_none_or(|machine| machine == node)
    }

    pub fn when_words(&self) -> &'static str {
        // `When` is a released enumeration, so it gets no values for these.
        match self.rollout() {
            _ if self.key == Self::IDENTITY => "with muster node reinstall",
            NewImage => "after muster image build and muster apply --system",
            Staged(setting) => match setting.group() {
                SettingsGroup::K3s => "one node at a time, with a restart of k3s",
                SettingsGroup::Host if self.when == When::Now => "one node at a time, workers first",
                SettingsGroup::Host | SettingsGroup::Address => self.when.words(),
            },
            AtOnce | Upgrade => self.when.words(),
        }
    }

    fn rollout(&self) -> Rollout {
        let (section, name) = self.key.split_once('.').unwrap_or(("machine", &self.key));
        find_key(section, name).map_or(AtOnce, |key| key.rollout)
    }
}
