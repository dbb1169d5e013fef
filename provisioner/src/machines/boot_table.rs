//! Who is answered at boot and with what, and which files are served under which names.

use super::erasure::erasure_of_removed;
use super::images::installable;
use super::known::machine_row;
use super::orders::newest_order;
use crate::api::artifacts::{ArtifactFile, ArtifactKind};
use crate::api::erase::EraseState;
use crate::boot::dhcp_setting::current_boot_file;
use crate::boot::table::{BootFile, BootTable, DeclaredMachine, PxeMode, System};
use crate::cluster::phases::Work;
use crate::cluster::record::{Cluster, Record};
use crate::config::checked::{Os, Quirk};
use crate::context::Context;
use crate::recovery::snapshot;
use crate::store::artifacts::{self, ServedFile, latest};
use crate::store::rows::ARTIFACTS;
use crate::store::{Read, StoreError};
use muster_protocol::hello::MarkerSummary;
use muster_protocol::ids::{Arch, Digest, NodeName};
use muster_protocol::snapshot::FromSnapshot;

pub fn boot_table(cx: &Context, record: &Record) -> Result<BootTable, StoreError> {
    let view = cx.store.view()?;
    let rows = view.all(ARTIFACTS, ArtifactKind::Uki.word())?;
    let ukis: Vec<Digest> = rows.iter().filter_map(|(_, row)| Some(row.files.first()?.digest)).collect();
    let mut table = BootTable::default();
    for machine in &cx.config.machines {
        let system = match machine.os {
            Os::Keep => System::Keep,
            Os::Muster => system(cx, record, &view, &machine.name, &ukis)?,
        };
        let pxe_mode = match machine.quirks.contains(&Quirk::PxeBypass) {
            true => PxeMode::Bypass,
            false => PxeMode::Binl,
        };
        let http = !machine.quirks.contains(&Quirk::NoHttp);
        let declared = DeclaredMachine { node: machine.name.clone(), system, pxe_mode, http };
        table.machines.extend(machine.macs.iter().map(|mac| (*mac, declared.clone())));
    }
    for arch in Arch::ALL {
        if latest(&view, ArtifactKind::Uki, *arch, None)?.is_some()
            && let Ok(file) = BootFile::new(&current_boot_file(*arch))
        {
            table.images.insert(*arch, file);
        }
    }
    Ok(table)
}

/// An installed machine gets the very image that its marker records. If that is gone, it gets none, so that its firmware
/// goes on to the disk: another image may have another kernel, for which the disk has no modules. A machine that is to be
/// reinstalled gets that of the install: its own may be what does not start.
fn system(
    cx: &Context,
    record: &Record,
    view: &impl Read,
    name: &NodeName,
    ukis: &[Digest],
) -> Result<System, StoreError> {
    let is_ours = |marker: &MarkerSummary| marker.installed && marker.cluster == cx.trust.cluster;
    let row = machine_row(view, name)?;
    let erasure = row.key().map(|key| erasure_of_removed(view, key)).transpose()?.flatten();
    let needs_newer_agent = erasure.is_some_and(|it| it.state == EraseState::AgentTooOld);
    let Some(marker) = row.marker.filter(|marker| is_ours(marker) && !needs_newer_agent) else {
        return Ok(System::Muster { image: None });
    };
    let change = record.change_of(name);
    let is_to_install =
        change.is_some_and(|change| change.waits_for_install() && marker.order < change.fence);
    if ukis.contains(&marker.uki) && !is_to_install {
        return Ok(System::Muster { image: BootFile::new(&uki_name(&marker.uki)).ok() });
    }
    let is_ordered =
        newest_order(view, name)?.is_some_and(|row| row.order.number > marker.order && row.state.is_open());
    // Its cluster was given up with its disk.
    let is_to_begin =
        matches!(record.cluster, Cluster::None) && record.restore.is_none() || record.awaits(name).is_some();
    let is_replaced = change.is_some_and(|change| matches!(change.work, Work::Replace { .. }));
    Ok(match is_replaced || is_ordered || is_to_begin {
        // Its disk may be dead.
        true => System::Muster { image: None },
        false => System::Keep,
    })
}

/// Every registered file and the snapshot of a restore by digest, and boot files by their names.
pub fn served(cx: &Context, record: &Record) -> Result<Vec<ServedFile>, StoreError> {
    let view = cx.store.view()?;
    let mut served = Vec::new();
    let mut add = |name: String, file: &ArtifactFile| {
        let path = artifacts::path(&cx.artifacts, &file.digest);
        served.push(ServedFile { name, path, bytes: file.bytes, digest: file.digest });
    };
    for (_, row) in view.all(ARTIFACTS, "")? {
        for file in &row.files {
            add(file.digest.to_string(), file);
        }
        if let (ArtifactKind::Uki, Some(file)) = (row.kind, row.files.first()) {
            add(uki_name(&file.digest), file);
        }
    }
    for arch in Arch::ALL {
        if let Some(file) = current(&view, *arch)? {
            add(current_boot_file(*arch), &file);
        }
    }
    if let Some(FromSnapshot { digest, bytes, .. }) = record.restore_order().map(|order| &order.from) {
        let path = snapshot::path(&cx.artifacts);
        served.push(ServedFile { name: digest.to_string(), path, bytes: *bytes, digest: *digest });
    }
    Ok(served)
}

/// The architectures whose current boot image may be given to undeclared machines. An older agent would write its key
/// into their firmware, and never leave.
pub fn discoverable(view: &impl Read) -> Result<Vec<Arch>, StoreError> {
    let mut archs = Vec::new();
    for (_, row) in view.all(ARTIFACTS, ArtifactKind::Uki.word())? {
        if row.supports_discovery && current(view, row.arch)?.is_some_and(|file| row.files.contains(&file)) {
            archs.push(row.arch);
        }
    }
    Ok(archs)
}

/// What a machine boots that has nothing of its own.
fn current(view: &impl Read, arch: Arch) -> Result<Option<ArtifactFile>, StoreError> {
    Ok(match installable(view, arch)? {
        Ok(image) => Some(image.uki),
        // If nothing can be installed, the last boot image can at least show why.
        Err(_) => latest(view, ArtifactKind::Uki, arch, None)?.and_then(|row| row.files.into_iter().next()),
    })
}

pub fn uki_name(digest: &Digest) -> String {
    let hex = digest.to_string();
    format!("uki-{}.efi", hex.get(..32).unwrap_or_default())
}
