//! Defines the form of `cluster.toml` as it is written. docs/configuration.md explains each key.

use serde::Deserialize;
use std::collections::BTreeMap;
use toml::Spanned;

type Text = Spanned<String>;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct File {
    pub cluster: Cluster,
    pub provisioner: Provisioner,
    pub network: Option<Network>,
    #[serde(default)]
    pub node: Node,
    pub k3s: K3s,
    pub kata: Option<Kata>,
    pub ssh: Option<Spanned<Ssh>>,
    pub image: Option<Image>,
    #[serde(default)]
    pub registries: BTreeMap<String, Spanned<Registry>>,
    #[serde(default)]
    pub image_pulls: ImagePulls,
    #[serde(default)]
    pub hardware: Vec<Hardware>,
    #[serde(default)]
    pub manifests: Vec<Workload>,
    #[serde(default)]
    pub machine: Vec<Machine>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    pub name: Text,
    pub topology: Option<Text>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Provisioner {
    pub interface: Text,
    pub dhcp: Option<Text>,
    pub user: Option<Text>,
    pub api_port: Option<Spanned<u16>>,
    pub http_port: Option<Spanned<u16>>,
    pub clock: Option<Text>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Network {
    pub gateway: Option<Text>,
    #[serde(default)]
    pub dns: Vec<Text>,
    #[serde(default)]
    pub ntp: Vec<Text>,
    pub dhcp_pool: Option<Text>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Node {
    pub sysctls: BTreeMap<String, Spanned<toml::Value>>,
    pub modules: Vec<Text>,
    pub network_files: BTreeMap<String, Text>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct K3s {
    pub version: Text,
    pub registration: Option<Text>,
    pub move_vip: Option<Spanned<bool>>,
    pub fast_failover: Option<Spanned<bool>>,
    pub workers_at_once: Option<Spanned<u16>>,
    #[serde(default)]
    pub extra: BTreeMap<String, Spanned<toml::Value>>,
    #[serde(default)]
    pub files: BTreeMap<String, Text>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Kata {
    pub version: Text,
    pub require: Option<Text>,
    #[serde(default)]
    pub sha256: BTreeMap<String, Text>,
    #[serde(default)]
    pub hypervisor: BTreeMap<String, KataTable>,
    #[serde(default)]
    pub agent: BTreeMap<String, KataTable>,
    #[serde(default)]
    pub runtime: KataTable,
}

/// A table of Kata's own configuration.
pub type KataTable = BTreeMap<String, Spanned<toml::Value>>;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ssh {
    #[serde(default)]
    pub authorized_keys: Vec<Text>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Image {
    #[serde(default)]
    pub kernel_args: Vec<Text>,
    #[serde(default)]
    pub packages: Vec<Text>,
    pub kernel: Option<Text>,
    pub nvidia: Option<Text>,
    pub spark: Option<Text>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Registry {
    #[serde(default)]
    pub mirrors: Vec<Text>,
    pub username: Option<Text>,
    /// Always refused, with a hint.
    pub password: Option<toml::Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ImagePulls {
    pub proxy: Option<Text>,
    pub no_proxy: Vec<Text>,
    pub ca: Option<Text>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DataDisk {
    pub serial: Option<Text>,
    pub wwn: Option<Text>,
    pub mount: Text,
}

/// An addition to the table of known hardware.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hardware {
    pub class: Text,
    pub vendor: Text,
    pub product: Option<Text>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Machine {
    pub name: Text,
    pub class: Text,
    pub role: Text,
    pub mac: Spanned<Vec<Text>>,
    pub serial: Option<Text>,
    pub address: Option<Text>,
    pub disk: Option<Text>,
    #[serde(default)]
    pub data_disks: Vec<Spanned<DataDisk>>,
    pub install: Option<Text>,
    pub replace: Option<Text>,
    pub os: Option<Text>,
    pub sandbox: Option<Spanned<bool>>,
    #[serde(default)]
    pub labels: BTreeMap<String, Text>,
    pub taints: Option<Vec<Text>>,
    #[serde(default)]
    pub sysctls: BTreeMap<String, Spanned<toml::Value>>,
    #[serde(default)]
    pub modules: Vec<Text>,
    #[serde(default)]
    pub network_files: BTreeMap<String, Text>,
    pub free_memory: Option<Text>,
    #[serde(default)]
    pub quirks: Vec<Text>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Workload {
    pub path: Text,
    pub apply: Option<Text>,
    pub namespace: Option<Text>,
}
