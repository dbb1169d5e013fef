//! The files of a node on its data partition.
//!
//! After a power cut, a file has either its old or its new contents. All paths are below a [`Root`], so that
//! tests can use a directory.

/// Space that is held back for a full disk.
mod reserve;
/// Files that wait in memory for a disk that refuses them.
mod unsaved;

use crate::durable::sync_parent;
use crate::settings_trial::SettingsTrials;
use muster_protocol::beacon::DEFAULT_HTTP_PORT;
use muster_protocol::class::Class;
use muster_protocol::hello::HighestSeen;
use muster_protocol::ids::{Cidr, Digest, InstanceId, Mac, Number};
use muster_protocol::keys::{Fingerprint, PublicKey, SecretKey};
use muster_protocol::manifest::Manifest;
use muster_protocol::roster::Roster;
use muster_protocol::signed::{
    Accepted, Recipient, Signed, SignedBy, Statement, Trust, Verified, VerifyError,
};
use muster_protocol::slot::SlotId;
use muster_protocol::staged::StagedSettings;
use muster_protocol::status::Stage;
use muster_protocol::wire::{self, Growing, Undecodable, Wire};
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{fs, io};
use unsaved::SEEN_MIRROR;
use zeroize::Zeroizing;

/// The node's own directory on the data partition.
pub const HOME: &str = "/var/lib/muster";
pub const KEY: &str = "/var/lib/muster/node.key";
pub const TRUST: &str = "/var/lib/muster/trust";
pub const MANIFEST: &str = "/var/lib/muster/manifest";
/// PID 1 could not put the disk first in the boot order.
pub(crate) const BOOT_ENTRY_FAILED: &str = "/run/muster/boot-entry-failed";
pub const ROSTER: &str = "/var/lib/muster/roster";
pub const SEEN: &str = "/var/lib/muster/seen";
pub const SETTINGS_TRIALS: &str = "/var/lib/muster/settings-trials";
pub(crate) const ADOPTION_JOURNAL: &str = "/var/lib/muster/adopted";
/// An empty file: the k3s gate refuses every start.
pub(crate) const HOLD: &str = "/var/lib/muster/gate/hold";
/// chronyd reads every file of this kind there.
pub const TIME_SERVERS: &str = "/run/muster/chrony/muster.sources";
/// This empty file keeps chronyd from stepping the clock by itself.
pub const CHRONY_STEP: &str = "/run/muster/chrony/step.conf";
/// [`BootRecord`] as JSON, written by PID 1. The node service keeps the address and the lease in it up to date.
pub const BOOT: &str = "/run/muster/boot";
/// An empty file: containerd's configuration has changed since k3s started. The k3s gate removes it.
pub(crate) const CONTAINERD_CHANGED: &str = "/run/muster/containerd-changed";
/// An empty file: k3s still runs with settings that were reverted. The k3s gate removes it.
pub(crate) const K3S_REVERT_DUE: &str = "/run/muster/k3s-revert-due";
/// The node's status as JSON, for `muster-agent status`.
pub const STATUS: &str = "/run/muster/status";
/// An empty file. Its time stamp is the last time that was surely right. PID 1 starts with it if the machine's own clock is
/// behind.
pub const LAST_RIGHT: &str = "/var/lib/muster/clock";
/// An empty file: the machine has booted with a time that was surely wrong, and nobody has confirmed its clock since.
pub(crate) const CLOCK_IS_GUESS: &str = "/run/muster/clock-is-guess";

#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("{} is damaged\nhint: {hint}", path.display())]
    Damaged { path: PathBuf, hint: &'static str, source: Undecodable },
    #[error("{} needs a newer agent\nhint: boot the newer image that wrote it; the file was not changed", path.display())]
    Newer { path: PathBuf },
    #[error("{} is not valid", path.display())]
    Refused { path: PathBuf, source: VerifyError },
    #[error("{} has {have} bytes, but a node key has 32\nhint: muster node reinstall NAME", path.display())]
    Key { path: PathBuf, have: usize },
    #[error("{} is not a valid boot record", path.display())]
    Boot { path: PathBuf, source: serde_json::Error },
    #[error("{} is missing\nhint: {hint}", path.display())]
    Missing { path: PathBuf, hint: &'static str },
}

impl StateError {
    fn refused(path: PathBuf, source: VerifyError) -> Self {
        match source {
            VerifyError::Undecodable(Undecodable::TooNew { .. }) => Self::Newer { path },
            source => Self::Refused { path, source },
        }
    }
}

const REINSTALL: &str = "muster node reinstall NAME recreates it and keeps the node key";

/// The root of a file system: `/`, or a directory in tests and in the lab.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root(PathBuf);

impl Root {
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self(root.into())
    }

    /// Whether this is the running system. Tests must not load kernel modules and the like.
    pub fn is_system(&self) -> bool {
        self.0 == Path::new("/")
    }

    pub fn as_path(&self) -> &Path {
        &self.0
    }

    /// The path of `absolute` below this root.
    pub fn path(&self, absolute: &str) -> PathBuf {
        self.0.join(absolute.trim_start_matches('/'))
    }

    pub fn exists(&self, absolute: &str) -> bool {
        self.read_remembered(absolute).is_some() || self.path(absolute).symlink_metadata().is_ok()
    }

    /// Whether a device works. Its file may exist although the kernel has no driver for it.
    pub(crate) fn can_open(&self, device: &str) -> bool {
        fs::File::options().read(true).write(true).open(self.path(device)).is_ok()
    }

    /// Free bytes below `/var`.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let facts = nix::sys::statvfs::statvfs(&self.path("/var")).ok()?;
        // These are u32 or u64, depending on the architecture.
        #[allow(clippy::useless_conversion, reason = "these types differ between libcs")]
        let (blocks, size) = (u64::from(facts.blocks_available()), u64::from(facts.fragment_size()));
        Some(blocks.saturating_mul(size))
    }

    /// `None` if there is no such file.
    pub fn read(&self, absolute: &str) -> Result<Option<Vec<u8>>, StateError> {
        let path = self.path(absolute);
        match self.read_remembered(absolute).map_or_else(|| fs::read(&path), Ok) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(StateError::Read { path, source }),
        }
    }

    /// Replaces a file atomically. It is on the disk when this returns.
    pub fn write(&self, absolute: &str, bytes: &[u8], mode: u32) -> Result<(), StateError> {
        // It must not overtake the files that wait in memory.
        if self.locate_copy(absolute).is_some() {
            self.save_remembered()?;
        }
        self.write_to_disk(absolute, bytes, mode)
    }

    fn write_to_disk(&self, absolute: &str, bytes: &[u8], mode: u32) -> Result<(), StateError> {
        let path = self.path(absolute);
        self.write_with_reserve(&path, bytes, mode).map_err(|source| StateError::Write { path, source })?;
        // An outdated mirror would let a command run twice.
        if absolute == SEEN && self.exists(SEEN_MIRROR) && self.write(SEEN_MIRROR, bytes, 0o600).is_err() {
            self.remove(SEEN_MIRROR)?;
        }
        Ok(())
    }

    /// Replaces a file below `/run`: whoever reads it finds a whole one. It need not survive a power failure.
    pub fn publish(&self, absolute: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.path(absolute);
        let beside = path.with_extension("new");
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(&beside, bytes)?;
        fs::rename(beside, path)
    }

    /// Like [`Self::write`], but does nothing if contents and mode are already right.
    /// Returns whether the file changed.
    pub fn write_if_other(&self, absolute: &str, bytes: &[u8], mode: u32) -> Result<bool, StateError> {
        let path = self.path(absolute);
        let same_mode = fs::metadata(&path).is_ok_and(|found| found.permissions().mode() & 0o7777 == mode);
        if same_mode && self.read(absolute)?.is_some_and(|found| found == bytes) {
            return Ok(false);
        }
        self.write(absolute, bytes, mode)?;
        Ok(true)
    }

    pub fn remove(&self, absolute: &str) -> Result<(), StateError> {
        let path = self.path(absolute);
        // A read-only file system refuses to remove even a file that does not exist.
        let found = self.forget(absolute).and_then(|()| path.symlink_metadata());
        let removed = match found.and_then(|_| fs::remove_file(&path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
            Ok(()) => sync_parent(&path),
        };
        removed.map_err(|source| StateError::Write { path, source })
    }

    pub fn load<T: Wire>(&self, absolute: &str) -> Result<Option<T>, StateError> {
        let Some(bytes) = self.read(absolute)? else { return Ok(None) };
        let path = || self.path(absolute);
        wire::decode(&bytes).map(Some).map_err(|source| match source {
            Undecodable::TooNew { .. } => StateError::Newer { path: path() },
            source => StateError::Damaged { path: path(), hint: REINSTALL, source },
        })
    }

    pub fn save<T: Wire>(&self, absolute: &str, value: &T) -> Result<(), StateError> {
        self.write(absolute, &wire::encode(value), 0o600)
    }

    /// The node key.
    pub fn key(&self) -> Result<Option<SecretKey>, StateError> {
        let Some(bytes) = self.read(KEY)?.map(Zeroizing::new) else { return Ok(None) };
        let seed = <[u8; 32]>::try_from(bytes.as_slice())
            .map_err(|_| StateError::Key { path: self.path(KEY), have: bytes.len() })?;
        Ok(Some(SecretKey::from_seed(seed)))
    }

    pub fn trust(&self) -> Result<Option<Trust>, StateError> {
        self.load(TRUST)
    }

    pub fn numbers(&self) -> Result<Numbers, StateError> {
        match self.load(SEEN) {
            Err(error) if error.is_disk_fault() => self.load(SEEN_MIRROR)?.ok_or(error),
            loaded => Ok(loaded?.unwrap_or_default()),
        }
    }

    /// `None` also if the file is damaged, because that must not keep a node from starting.
    pub(crate) fn settings_trials(&self) -> Option<SettingsTrials> {
        self.load(SETTINGS_TRIALS).ok().flatten()
    }

    /// The manifest that this node follows: the stored one, without settings that it did not survive.
    pub fn manifest(&self, trust: &Trust, me: &PublicKey) -> Result<Option<Verified<Manifest>>, StateError> {
        let Some(mut manifest) = self.signed_manifest(trust, me)? else { return Ok(None) };
        if let Some(trials) = self.settings_trials() {
            manifest.revert_to(trials.usable(StagedSettings::of(manifest.get()), manifest.get().role));
        }
        Ok(Some(manifest))
    }

    /// The stored manifest, unverified.
    pub(crate) fn load_manifest(&self) -> Result<Option<Signed<Manifest>>, StateError> {
        self.load(MANIFEST)
    }

    /// The stored manifest. Signature and number are verified again. Its expiry is ignored, because a node
    /// must keep working without the provisioner.
    pub(crate) fn signed_manifest(
        &self,
        trust: &Trust,
        me: &PublicKey,
    ) -> Result<Option<Verified<Manifest>>, StateError> {
        let Some(signed) = self.load_manifest()? else { return Ok(None) };
        let numbers = self.numbers()?;
        let recipient = Recipient { accepted: numbers.manifest, now: None, ..Recipient::default() };
        let verified = signed.verify(SignedBy::Online(trust), &recipient).and_then(|verified| match verified
            .get()
            .audience()
        {
            Some((_, key)) if key != me.fingerprint() => Err(VerifyError::OtherKey { intended: key }),
            Some(_) | None => Ok(verified),
        });
        verified.map(Some).map_err(|source| StateError::refused(self.path(MANIFEST), source))
    }

    pub fn roster(&self, trust: &Trust) -> Result<Option<Verified<Roster>>, StateError> {
        let Some(signed) = self.load::<Signed<Roster>>(ROSTER)? else { return Ok(None) };
        let recipient = Recipient { accepted: self.numbers()?.roster, now: None, ..Recipient::default() };
        let verified = signed.verify(SignedBy::Online(trust), &recipient);
        verified.map(Some).map_err(|source| StateError::refused(self.path(ROSTER), source))
    }

    pub fn boot(&self, path: &Path) -> Result<Option<BootRecord>, StateError> {
        let bytes = match fs::read(path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(StateError::Read { path: path.into(), source }),
        };
        serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|source| StateError::Boot { path: path.into(), source })
    }
}

/// The number and digest of the newest statement of each kind that this node has accepted. Older statements
/// are refused, and so are different ones with the same number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Numbers {
    pub delegation: u32,
    pub manifest: Option<Accepted>,
    pub roster: Option<Accepted>,
    pub grant: Option<Accepted>,
    pub command: Option<Accepted>,
    pub order: Option<Accepted>,
    /// The last machine that a manifest has allowed this disk to be in. A provisioner from a backup may not know of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<Fingerprint>,
}

impl Wire for Numbers {
    type Form = Growing;
}

impl Numbers {
    pub fn note_manifest(&mut self, manifest: &Verified<Manifest>) {
        self.manifest = manifest.accepted();
        self.delegation = self.delegation.max(manifest.delegation());
        self.moved_to = manifest.get().moved_to.or(self.moved_to);
    }

    /// The numbers for the provisioner.
    pub fn seen(&self) -> HighestSeen {
        let number = |accepted: Option<Accepted>| accepted.map_or_else(Number::default, |a| a.number);
        HighestSeen {
            delegation: self.delegation,
            manifest: number(self.manifest),
            order: number(self.order),
            fence: number(self.grant).max(number(self.command)),
            roster: number(self.roster),
        }
    }
}

/// What PID 1 tells the node service in `/run/muster/boot`.
/// New fields need a default: for its first update, a node of the first release gets a newer service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootRecord {
    /// A random ID of this boot.
    pub boot: InstanceId,
    /// Stages finished before `switch_root`, in milliseconds since kernel start.
    pub stages: Vec<Stage>,
    pub interface: Option<String>,
    pub mac: Option<Mac>,
    pub address: Option<Cidr>,
    pub gateway: Option<Ipv4Addr>,
    /// The ports that may have the declared address in this boot, best first. Empty with DHCP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub address_ports: Vec<Mac>,
    #[serde(default)]
    pub dns: Vec<Ipv4Addr>,
    /// The provisioner's TLS API, if it answered.
    pub provisioner: Option<SocketAddr>,
    /// The provisioner's port for artifacts.
    #[serde(default = "default_http_port")]
    pub http_port: u16,
    pub detected: Class,
    /// The order by which the disk was installed.
    pub order: Option<Number>,
    pub slot: Option<BootedSlot>,
    pub kernel_release: String,
    /// The key in the firmware, if the disk has another one. Then the disk was installed in another machine.
    #[serde(default)]
    pub firmware_key: Option<Fingerprint>,
    /// Another machine that used this node's declared address.
    #[serde(default)]
    pub clash: Option<Mac>,
    /// That machine is a newer node, so this one uses DHCP.
    #[serde(default)]
    pub has_left_address: bool,
    /// The machine keeps its own system, and its node service wrote this record.
    #[serde(default)]
    pub adopted: bool,
}

fn default_http_port() -> u16 {
    DEFAULT_HTTP_PORT
}

/// The slot that PID 1 switched into.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootedSlot {
    /// The whole disk, such as `/dev/nvme0n1`. It has the marker.
    pub disk: PathBuf,
    #[serde(rename = "index")]
    pub id: SlotId,
    pub image: Digest,
    /// The build ID of the boot image that has started.
    #[serde(default)]
    pub build_id: Option<Digest>,
}

/// The kernel's ID of this boot, shortened.
pub fn boot_id() -> Option<InstanceId> {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let short: String = id.chars().filter(char::is_ascii_hexdigit).take(16).collect();
    short.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durable::make_folder;
    use crate::testing::{Cluster, Newer, scratch};
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn a_secret_is_never_readable_by_others_even_over_a_leftover() {
        let root = scratch();
        let leftover = root.path("/var/lib/muster/.node.key.new");
        make_folder(leftover.parent().unwrap()).unwrap();
        fs::write(&leftover, b"half").unwrap();
        root.write(KEY, &[7; 32], 0o600).unwrap();
        let found = fs::metadata(root.path(KEY)).unwrap();
        assert_eq!(found.permissions().mode() & 0o777, 0o600);
        assert_eq!(root.key().unwrap().unwrap().seed(), &[7; 32]);
        assert!(!leftover.exists());
    }

    #[test]
    fn an_unchanged_file_keeps_its_inode() {
        let root = scratch();
        let inode = |root: &Root| fs::metadata(root.path("/etc/x")).unwrap().ino();
        assert!(root.write_if_other("/etc/x", b"one", 0o644).unwrap());
        let first = inode(&root);
        assert!(!root.write_if_other("/etc/x", b"one", 0o644).unwrap());
        assert_eq!(first, inode(&root));
        assert!(root.write_if_other("/etc/x", b"two", 0o644).unwrap());
    }

    #[test]
    fn every_damaged_file_is_an_error_with_a_hint_and_no_panic() {
        let root = scratch();
        let cluster = Cluster::new();
        for bytes in [b"".as_slice(), b"\x01", b"\x01\xff\xff\xff", &[1; 4000]] {
            for path in [TRUST, MANIFEST, ROSTER, SEEN] {
                root.write(path, bytes, 0o600).unwrap();
            }
            assert!(matches!(root.trust(), Err(StateError::Damaged { .. })), "{bytes:?}");
            assert!(matches!(root.numbers(), Err(StateError::Damaged { .. })));
            let me = cluster.node(1).public();
            assert!(matches!(root.manifest(&cluster.trust, &me), Err(StateError::Damaged { .. })));
            assert!(matches!(root.roster(&cluster.trust), Err(StateError::Damaged { .. })));
        }
        root.write(KEY, &[1; 31], 0o600).unwrap();
        assert!(matches!(root.key(), Err(StateError::Key { have: 31, .. })));
    }

    #[test]
    fn a_file_that_needs_a_newer_agent_says_so() {
        let root = scratch();
        let cluster = Cluster::new();
        root.write(SEEN, b"\x02{}", 0o600).unwrap();
        assert!(matches!(root.numbers(), Err(StateError::Newer { .. })));
        root.remove(SEEN).unwrap();
        root.save(MANIFEST, &cluster.sign(&Newer(cluster.manifest(1)))).unwrap();
        let read = root.manifest(&cluster.trust, &cluster.node(1).public());
        assert!(matches!(read, Err(StateError::Newer { .. })), "{read:?}");
    }

    #[test]
    fn a_stored_manifest_older_than_the_numbers_is_refused() {
        let root = scratch();
        let cluster = Cluster::new();
        let manifest = cluster.manifest(1);
        root.save(MANIFEST, &cluster.sign(&manifest)).unwrap();
        let me = cluster.node(1).public();
        assert_eq!(root.manifest(&cluster.trust, &me).unwrap().unwrap().get(), &manifest);

        let newer = Accepted { number: Number { n: 99, ..manifest.number }, digest: Digest([0; 32]) };
        root.save(SEEN, &Numbers { manifest: Some(newer), ..Numbers::default() }).unwrap();
        assert!(matches!(root.manifest(&cluster.trust, &me), Err(StateError::Refused { .. })));
    }

    #[test]
    fn a_manifest_of_another_node_is_not_ours() {
        let root = scratch();
        let cluster = Cluster::new();
        root.save(MANIFEST, &cluster.sign(&cluster.manifest(1))).unwrap();
        let other = cluster.node(2).public();
        assert!(matches!(root.manifest(&cluster.trust, &other), Err(StateError::Refused { .. })));
    }
}
