//! What the owner has set for a node beyond its role: sysctls, kernel modules, time servers by name, files and a proxy.
//!
//! An older agent ignores all of it, and `muster status` says so.

use crate::ids::{Number, Word};
use crate::image_pulls::ImagePulls;
use crate::k3s::plain;
use crate::names::is_plain_name;
use crate::networkd::NetworkFiles;
use crate::wire::first;
use alloc::collections::BTreeMap;
use alloc::{format, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The k3s gate writes [`Settings::files`] into this directory.
pub const FILES: &str = "/run/muster/files";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    #[serde(with = "pairs")]
    pub sysctls: BTreeMap<String, String>,
    /// Loaded in this order, before the sysctls are set.
    pub modules: Vec<String>,
    /// Time servers beside those of `Network::ntp`, in which older agents accept only addresses.
    pub ntp_names: Vec<String>,
    /// The text of each file in [`FILES`], by its name.
    #[serde(with = "pairs")]
    pub files: BTreeMap<String, String>,
    /// Options with which k3s starts only if it has these files or sysctls. They replace the same keys of `K3s::shared`.
    pub k3s: Vec<(String, Vec<String>)>,
    #[serde(with = "pairs", skip_serializing_if = "BTreeMap::is_empty")]
    pub network_files: NetworkFiles,
    #[serde(skip_serializing_if = "ImagePulls::is_empty")]
    pub image_pulls: ImagePulls,
    /// The operator retries the settings that have failed with a manifest below this number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_before: Option<Number>,
}

impl Settings {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Maps as lists of pairs, because every JSON object of a growing format may get unknown fields.
pub(crate) mod pairs {
    use alloc::{collections::BTreeMap, string::String, vec::Vec};
    use serde::{Deserialize, Deserializer, Serializer};

    type Map = BTreeMap<String, String>;

    pub(crate) fn serialize<S: Serializer>(map: &Map, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(map)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Map, D::Error> {
        Ok(Vec::<(String, String)>::deserialize(from)?.into_iter().collect())
    }
}

/// What an agent reports about its [`Settings`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsSeen {
    /// One line for each setting that is not in effect.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "first::<256, _, _>")]
    pub failures: Vec<String>,
    /// A `TrialVerdict`. `None`: an agent that applies settings without a trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trial: Option<Word>,
    /// The entries of its manifest that have failed, as `StagedSettings::changes` names them.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "first::<256, _, _>")]
    pub reverted: Vec<String>,
}

/// The file of a sysctl. As in sysctl.d(5), a slash stands for a dot in the name of an interface.
pub fn sysctl_path(name: &str) -> Option<String> {
    const GROUPS: [&str; 9] = ["abi", "debug", "dev", "fs", "kernel", "net", "sunrpc", "user", "vm"];
    let parts: Vec<String> = name.split('.').map(|part| part.replace('/', ".")).collect();
    let is_known = parts.first().is_some_and(|group| GROUPS.contains(&&**group));
    (is_known && parts.len() > 1 && parts.iter().all(|part| is_plain_name(part)))
        .then(|| format!("/proc/sys/{}", parts.join("/")))
}

/// The options among these that write to a directory which older node images have read-only, each with that directory.
pub fn linked_directories(extra: &[(String, Vec<String>)]) -> Vec<(&str, &'static str)> {
    let mut found = Vec::new();
    for (key, values) in extra {
        for value in values {
            let path = value.rsplit('=').next().unwrap_or_default();
            let is_own_cni = plain(key) == "flannel-backend" && value == "none";
            let mut linked = ["/mnt", "/srv", "/opt/cni", "/etc/cni"].into_iter();
            let directory = linked.find(|directory| is_below(path, directory));
            found.extend(directory.or(is_own_cni.then_some("/opt/cni")).map(|at| (plain(key), at)));
        }
    }
    found.dedup();
    found
}

/// Whether `path` is this directory or lies in it.
pub fn is_below(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::is_host_name;

    #[test]
    fn a_name_never_becomes_a_path_an_option_or_a_second_line() {
        let vlan = sysctl_path("net.ipv4.conf.eth0/5.rp_filter");
        assert_eq!(vlan.as_deref(), Some("/proc/sys/net/ipv4/conf/eth0.5/rp_filter"));
        for name in ["", "vm", "vm.", "vm..x", "vm.//.//.sysrq-trigger", "vm/x", "mv.x", "vm.x\ny", "vm.*"] {
            assert_eq!(sysctl_path(name), None, "{name}");
        }
        for name in ["", "-r", "..", "a/b", "nbd max_part=8", "a\nb"] {
            assert!(!is_plain_name(name) && !is_host_name(name), "{name}");
        }
        assert!(["ntp", "2.pool.ntp.org", "Time.lan."].into_iter().all(is_host_name));
        assert!(!["10.0.0.256", "10.0.0", "ntp.lan:123", "fd00::1", "a..b"].into_iter().any(is_host_name));
    }
}
