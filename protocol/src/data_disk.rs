//! Data disks: how `cluster.toml` names a disk, and where a node may mount it.

use crate::inventory::{Bus, Disk, DiskId};
use crate::settings::is_below;
use alloc::{format, string::String, vec::Vec};
use core::fmt;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataDisk {
    pub disk: DiskName,
    /// As pods name it. [`real_path`] gives its place on the data partition.
    pub mount: String,
}

impl fmt::Display for DataDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.disk, self.mount)
    }
}

/// A disk's number as the operator wrote it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "value", rename_all = "kebab-case")]
pub enum DiskName {
    Serial(String),
    Wwn(String),
}

impl DiskName {
    pub fn number(&self) -> &str {
        let (Self::Serial(number) | Self::Wwn(number)) = self;
        number
    }

    /// The disks with exactly this number, or else those that only spell it differently.
    pub fn find<'a>(&self, disks: &'a [Disk]) -> Vec<&'a Disk> {
        let with = |is: &dyn Fn(&str) -> bool| -> Vec<&Disk> {
            let has = |disk: &&Disk| match self {
                Self::Serial(_) => disk.id.serial.as_deref().is_some_and(is),
                Self::Wwn(_) => disk.id.wwn.as_deref().is_some_and(is),
            };
            disks.iter().filter(has).collect()
        };
        let exact = with(&|number| number == self.number());
        let mut found = if exact.is_empty() { with(&|number| self.resembles(number)) } else { exact };
        // Of SSDs that share a WWN, Linux hides it on all but the first that answers.
        if let (Self::Wwn(_), &[first]) = (self, &*found)
            && first.bus == Bus::Nvme
            && first.model.is_some()
        {
            found.extend(
                disks
                    .iter()
                    .filter(|it| it.id.wwn.is_none() && (it.bus, &it.model) == (first.bus, &first.model)),
            );
        }
        found
    }

    /// Whether the operator may have meant this disk, also with the wrong kind of number. Such a disk is not erased.
    pub fn may_mean(&self, id: &DiskId) -> bool {
        id.serial.iter().chain(&id.wwn).any(|number| self.resembles(number))
    }

    pub fn resembles(&self, number: &str) -> bool {
        plain(number) == plain(self.number())
    }
}

impl fmt::Display for DiskName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Serial(serial) => write!(f, "serial:{serial}"),
            Self::Wwn(wwn) => write!(f, "wwn:{wwn}"),
        }
    }
}

/// The entry that protects this disk from installs.
pub fn declared_as<'a>(data_disks: &'a [DataDisk], id: &DiskId) -> Option<&'a DataDisk> {
    data_disks.iter().find(|data| data.disk.may_mean(id))
}

/// A number without what differs between `lsblk`, a label and a firmware menu: letter case, separators, and the words that
/// say what kind of number it is.
fn plain(number: &str) -> String {
    let letters = number.chars().filter(char::is_ascii_alphanumeric);
    let all: String = letters.map(|c| c.to_ascii_lowercase()).collect();
    let kinds = ["naa", "eui", "uuid", "0x"];
    let rest = kinds.iter().find_map(|kind| all.strip_prefix(kind));
    // The disks of one maker say `WD-WX…`, and their labels only `WX…`.
    let rest = rest.or_else(|| all.strip_prefix("wd").filter(|rest| rest.starts_with('w')));
    rest.filter(|rest| !rest.is_empty()).unwrap_or(&all).into()
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadMount {
    #[error(
        "it must be an absolute path of at most 200 characters (A-Z a-z 0-9 . _ - /), without `.`, `..` or `//`"
    )]
    Spelling,
    #[error("the node's root file system is read-only, except for /mnt, /srv and /var")]
    ReadOnly,
    #[error("the node keeps its own state in {0}")]
    State(&'static str),
}

/// What Muster, k3s and the node image use below `/var`.
const STATE: &[&str] = &[
    "/var/lib/muster",
    "/var/lib/rancher",
    "/var/lib/kubelet",
    "/var/lib/cni",
    "/var/lib/cni-host",
    "/var/lib/chrony",
    "/var/lib/dbus",
    "/var/lib/dpkg",
    "/var/lib/iscsi",
    "/var/lib/nfs",
    "/var/lib/private",
    "/var/lib/systemd",
    "/var/cache",
    "/var/lock",
    "/var/log",
    "/var/run",
    "/var/spool",
    "/var/tmp",
];
/// The volumes of k3s's local-path provisioner, which belong to pods.
const LOCAL_PATH: &str = "/var/lib/rancher/k3s/storage";

/// The path of a mount point below `/var`. In the node image, `/mnt` and `/srv` are links to `/var/mnt` and `/var/srv`.
pub fn real_path(mount: &str) -> Result<String, BadMount> {
    let is_name = |name: &str| {
        !matches!(name, "" | "." | "..")
            && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"._-".contains(&c))
    };
    if mount.len() > 200 || !mount.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_name)) {
        return Err(BadMount::Spelling);
    }
    if is_below(mount, "/mnt") || is_below(mount, "/srv") {
        return Ok(format!("/var{mount}"));
    }
    match STATE.iter().find(|state| overlap(mount, state)) {
        Some(state) if !is_below(mount, LOCAL_PATH) => Err(BadMount::State(state)),
        _ if is_below(mount, "/var") => Ok(mount.into()),
        _ => Err(BadMount::ReadOnly),
    }
}

/// Whether two paths are the same, or one is inside the other.
pub fn overlap(a: &str, b: &str) -> bool {
    is_below(a, b) || is_below(b, a)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_is_on_the_data_partition_and_hides_no_state() {
        for (mount, real) in [("/mnt/data", "/var/mnt/data"), ("/srv", "/var/srv")] {
            assert_eq!(real_path(mount).as_deref(), Ok(real));
        }
        for mount in ["/var/lib/longhorn", "/var/openebs", "/var/lib/muster2", LOCAL_PATH] {
            assert_eq!(real_path(mount).as_deref(), Ok(mount));
        }
        for mount in ["", "/", "mnt/a", "/mnt//a", "/mnt/../var/log", "/mnt/a b", "/mnt/a,b:c", "/mnt/a\n"] {
            assert_eq!(real_path(mount), Err(BadMount::Spelling), "{mount}");
        }
        for mount in ["/data", "/etc/rancher", "/opt/kata", "/run/a", "/mnt2", "/variant"] {
            assert_eq!(real_path(mount), Err(BadMount::ReadOnly), "{mount}");
        }
        for mount in ["/var", "/var/lib", "/var/lib/rancher/k3s", "/var/lib/kubelet/pods", "/var/run/a"] {
            assert!(matches!(real_path(mount), Err(BadMount::State(_))), "{mount}");
        }
    }
}
