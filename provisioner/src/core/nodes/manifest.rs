//! Makes the manifest of each node and the roster, from the configuration and the registered files.
//!
//! A number always stands for the same bytes. So the bytes that were sent are kept, and other content gets a
//! new number.

use super::registries::registries;
use super::versions;
use crate::cluster::kubelet_memory::keep_free;
use crate::config::meant::{Config, MachineConfig};
use crate::core::install::orders::class_by_rule;
use crate::core::{Core, CoreError, Now, admitted, machine_row};
use crate::store::artifacts::latest;
use crate::store::rows::{
    ArtifactFile, ArtifactKind, COUNTERS, CURRENT, CurrentRow, KeyRow, MachineRow, OPERATORS,
};
use crate::store::{Read, StoreError, Tx};
use muster_protocol::ids::{Arch, Digest, NodeName, Number};
use muster_protocol::k3s::labels::kubelet_may_set;
use muster_protocol::keys::Fingerprint;
use muster_protocol::manifest::{K3s, Kata, Manifest, Network, PlacedFile, Versions};
use muster_protocol::roster::{Member, Roster};
use muster_protocol::signed::Signed;
use muster_protocol::wire;

/// How long a statement may be accepted after it was signed (trust rules: at most 7 days).
pub(in crate::core) const VALID_S: u64 = 7 * 86_400;
/// A machine that has not taken its manifest yet gets a fresh one when less than this is left.
const RENEW_S: u64 = 86_400;

/// Not 0: the roster must be looked at again. Looking means reading every machine.
const ROSTER_CHANGED: &str = "roster-changed";

pub(in crate::core) fn roster_changed(tx: &mut Tx) -> Result<(), StoreError> {
    tx.put(COUNTERS, ROSTER_CHANGED, &1)
}

/// What a machine's disk would be written from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::core) struct Image {
    pub(in crate::core) index: Digest,
    pub(in crate::core) uki: ArtifactFile,
    pub(in crate::core) loader: ArtifactFile,
}

/// Why there is no manifest or image yet; each names the command that helps.
pub(in crate::core) type Missing = String;

/// Everything an install of this machine needs, or the first thing that is missing.
pub(in crate::core) fn image(
    view: &impl Read,
    config: &Config,
    machine: &MachineConfig,
    arch: Arch,
) -> Result<Result<Image, Missing>, StoreError> {
    let missing = |what: &str| {
        Ok(Err(format!("the {what} for {arch} is not registered (hint: muster image build --arch {arch})")))
    };
    let Some(uki) = latest(view, ArtifactKind::Uki, arch, None)? else { return missing("boot image") };
    let Some(loader) = latest(view, ArtifactKind::Loader, arch, None)? else { return missing("boot loader") };
    let Some(node) = latest(view, ArtifactKind::NodeImage, arch, None)? else { return missing("node image") };
    if uki.kernel_release != node.kernel_release {
        let release = |row: &Option<String>| row.clone().unwrap_or_else(|| "unknown".into());
        return Ok(Err(format!(
            "the boot image has kernel {}, the node image has modules for {}: they must be the same (hint: muster image build)",
            release(&uki.kernel_release),
            release(&node.kernel_release)
        )));
    }
    let versions = versions::of_install(view, config, machine)?;
    if let Err(missing) = files(view, config, machine, arch, &versions)? {
        return Ok(Err(missing));
    }
    Ok(match (node.file("index"), uki.files.first(), loader.files.first()) {
        (Some(index), Some(uki), Some(loader)) => {
            Ok(Image { index: index.digest, uki: uki.clone(), loader: loader.clone() })
        }
        (_, _, _) => Err("a registered image has no files (hint: muster image build again)".into()),
    })
}

/// The files of k3s with what is not real about them, and Kata.
type Files = (K3sFiles, Option<Kata>);

pub(in crate::core) fn files(
    view: &impl Read,
    config: &Config,
    machine: &MachineConfig,
    arch: Arch,
    versions: &Versions,
) -> Result<Result<Files, Missing>, StoreError> {
    let Some(k3s) = k3s_files(view, &versions.k3s, arch)? else {
        return Ok(Err(to_fetch("k3s", &versions.k3s, arch, &config.k3s.version)));
    };
    Ok(kata(view, config, machine, arch, versions)?.map(|kata| (k3s, kata)))
}

/// The files, what they stand in for, and whether any version is right.
type K3sFiles = (Vec<PlacedFile>, Option<String>, bool);

fn k3s_files(view: &impl Read, version: &str, arch: Arch) -> Result<Option<K3sFiles>, StoreError> {
    let placed = |file: &ArtifactFile| PlacedFile {
        path: file.path.clone(),
        mode: file.mode,
        digest: file.digest,
        bytes: file.bytes,
    };
    let row = latest(view, ArtifactKind::K3s, arch, Some(version))?;
    Ok(row.map(|row| (row.files.iter().map(placed).collect(), row.stand_in, row.any_version)))
}

/// `declared` is the version in `cluster.toml`. During an upgrade, some nodes still need the one before.
fn to_fetch(what: &str, version: &str, arch: Arch, declared: &str) -> Missing {
    let option = match version == declared {
        true => String::new(),
        false => format!(" --{} {version}", what.to_ascii_lowercase()),
    };
    format!("{what} {version} for {arch} is not registered (hint: muster fetch{option})")
}

fn kata(
    view: &impl Read,
    config: &Config,
    machine: &MachineConfig,
    arch: Arch,
    versions: &Versions,
) -> Result<Result<Option<Kata>, Missing>, StoreError> {
    let Some(wanted) = config.kata_of(machine) else { return Ok(Ok(None)) };
    let Some(version) = &versions.kata else { return Ok(Ok(None)) };
    let row = latest(view, ArtifactKind::Kata, arch, Some(version))?;
    Ok(match row.as_ref().and_then(|row| Some((row, row.files.first()?))) {
        None => Err(to_fetch("Kata", version, arch, &wanted.version)),
        Some((row, archive)) => Ok(Some(Kata {
            version: version.clone(),
            archive: archive.digest,
            archive_bytes: archive.bytes,
            require: wanted.require,
            stand_in: row.stand_in.clone(),
        })),
    })
}

/// The manifest's content; number and expiry are filled in when it is signed.
fn content(
    view: &impl Read,
    config: &Config,
    machine: &MachineConfig,
    row: &MachineRow,
    key: Fingerprint,
    versions: &Versions,
) -> Result<Result<Manifest, Missing>, StoreError> {
    let Some(inventory) = &row.inventory else {
        return Ok(Err("its hardware is not known yet: it has not said hello to this provisioner".into()));
    };
    let ((files, stand_in, any_version), kata) = match files(view, config, machine, inventory.arch, versions)?
    {
        Ok(files) => files,
        Err(missing) => return Ok(Err(missing)),
    };
    let servers = config.servers().filter_map(|server| Some((server.name.clone(), server.address?.address)));
    Ok(Ok(Manifest {
        number: Number::default(),
        node: machine.name.clone(),
        key,
        class: machine.class,
        role: machine.role,
        cluster_name: config.name.to_string(),
        network: Network {
            macs: machine.macs.clone(),
            address: machine.address,
            gateway: config.network.gateway,
            dns: config.network.dns.clone(),
            ntp: config.network.ntp.clone(),
        },
        k3s: K3s {
            version: versions.k3s.clone(),
            files,
            servers: servers.collect(),
            registration: config.k3s.registration.clone(),
            shared: keep_free(&config.k3s.extra, machine.free_memory_mib, inventory.memory_bytes),
            stand_in,
            any_version,
        },
        kata,
        // The API gets all of them (`maintenance`). Agents of the first release write what is here into k3s's configuration.
        labels: machine.labels.iter().filter(|(key, _)| kubelet_may_set(key)).cloned().collect(),
        taints: machine.taints.clone(),
        authorized_keys: config.authorized_keys.clone(),
        detected: class_by_rule(inventory, &config.hardware),
        registries: registries(view, config)?,
        moved_to: row.moved_to,
        expires_at: 0,
    }))
}

impl Core {
    /// This node's manifest in force: the saved one, or a new one when its content changed. `taken` is the newest
    /// number that the node has accepted.
    pub(in crate::core) fn manifest(
        &self,
        tx: &mut Tx,
        now: Now,
        name: &NodeName,
        taken: Number,
    ) -> Result<Result<(Number, Vec<u8>), Missing>, CoreError> {
        let Some(machine) = self.config.machine(name) else {
            return Ok(Err(format!("`{name}` is no longer declared in cluster.toml")));
        };
        let row = machine_row(tx, name)?;
        let Some(key) = row.admitted.map(|admitted| admitted.key.fingerprint()) else {
            return Ok(Err(format!("`{name}` is not admitted")));
        };
        let versions = self.versions(tx, machine, &row)?;
        let mut manifest = match content(tx, &self.config, machine, &row, key, &versions)? {
            Ok(manifest) => manifest,
            Err(missing) => return Ok(Err(missing)),
        };
        let digest = Digest::of(&wire::encode(&manifest));
        let saved_key = format!("manifest/{name}");
        let current = tx.get(CURRENT, &saved_key)?;
        if let (Some(current), Some(bytes)) = (current, tx.signed(&saved_key)?) {
            let taken_already = taken == current.number;
            let lasts = current.expires_at > now.unix() + RENEW_S;
            let ours = current.number.delegation == self.online.number;
            if current.content == digest && ours && (taken_already || lasts) {
                return Ok(Ok((current.number, bytes)));
            }
        }
        manifest.number = tx.next_number(self.online.number)?;
        manifest.expires_at = now.unix() + VALID_S;
        let bytes = wire::encode(&Signed::by_online(self.trust.cluster, &self.online, &manifest));
        let current =
            CurrentRow { number: manifest.number, content: digest, expires_at: manifest.expires_at };
        tx.put(CURRENT, &saved_key, &current)?;
        tx.put_signed(&saved_key, &bytes)?;
        Ok(Ok((manifest.number, bytes)))
    }

    /// The roster in force.
    pub(in crate::core) fn roster(&self, tx: &mut Tx) -> Result<(Number, Vec<u8>), CoreError> {
        let saved = (tx.get(CURRENT, "roster")?, tx.signed("roster")?);
        let stale = tx.get(COUNTERS, ROSTER_CHANGED)?.unwrap_or(1) != 0;
        if let ((Some(current), Some(bytes)), false) = (&saved, stale) {
            return Ok((current.number, bytes.clone()));
        }
        let mut roster = Roster {
            version: Number::default(),
            operators: tx.get(OPERATORS, "operators")?.unwrap_or_default(),
            nodes: self.members(tx)?,
        };
        let digest = Digest::of(&wire::encode(&roster));
        tx.put(COUNTERS, ROSTER_CHANGED, &0)?;
        if let (Some(current), Some(bytes)) = saved
            && current.content == digest
            && current.number.delegation == self.online.number
        {
            return Ok((current.number, bytes));
        }
        roster.version = tx.next_number(self.online.number)?;
        let bytes = wire::encode(&Signed::by_online(self.trust.cluster, &self.online, &roster));
        tx.put(CURRENT, "roster", &CurrentRow { number: roster.version, content: digest, expires_at: 0 })?;
        tx.put_signed("roster", &bytes)?;
        Ok((roster.version, bytes))
    }

    /// For an operator's own copy.
    pub fn roster_bytes(&self) -> Result<Vec<u8>, CoreError> {
        self.store.write(|tx| self.roster(tx).map(|(_, bytes)| bytes))
    }

    fn members(&self, tx: &Tx) -> Result<Vec<Member>, CoreError> {
        let mut members = Vec::new();
        for KeyRow { name, key } in admitted(tx)? {
            // A machine that was taken out of cluster.toml is no member, though its key is remembered.
            let Some(machine) = self.config.machine(&name) else { continue };
            let seen = machine_row(tx, &name)?.address;
            let address = machine.address.map(|cidr| cidr.address).or(seen);
            members.push(Member { name, key, role: machine.role, address });
        }
        Ok(members)
    }
}
