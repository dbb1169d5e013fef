//! The index of a node image, which has its frame table. It is checked before anything is written.

use crate::disk::boot_files::uki_name;
use crate::disk::plan::Sizes;
use crate::net::fetch::{FetchError, Source};
use muster_protocol::fat::FatError;
use muster_protocol::ids::{Arch, Digest};
use muster_protocol::image::{BadImage, ImageIndex};
use muster_protocol::marker::Slot;
use muster_protocol::system::SystemId;
use muster_protocol::wire::{self, Undecodable};

/// The largest accepted frame table of an image. A full slot of 8 GiB needs 100 KiB.
const INDEX_BYTES: u64 = 1 << 20;
/// How often PID 1 tries to boot a new slot. The node service marks the slot as good after a successful boot.
const TRIES: u8 = 3;

#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("cannot download the node image's frame table")]
    Fetch(#[from] FetchError),
    #[error("the node image cannot be installed")]
    Unusable(#[from] Unusable),
}

/// Why this machine cannot use an image.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    #[error("cannot decode its frame table")]
    Undecodable(#[source] Undecodable),
    #[error("its frame table is not valid")]
    Bad(#[source] BadImage),
    #[error("it is built for {image}, but this machine is {machine}")]
    OtherArch { image: Arch, machine: Arch },
    #[error("it needs {image} bytes, but a slot has only {slot}")]
    TooLarge { image: u64, slot: u64 },
    #[error("boot loader and UKI do not fit on the EFI system partition")]
    Boot(#[source] FatError),
}

/// Downloads the image's index, and checks that the image fits this machine.
pub(crate) fn fetch_index(
    source: &mut dyn Source,
    digest: &Digest,
    arch: Arch,
    sizes: &Sizes,
) -> Result<ImageIndex, ImageError> {
    let bytes = source.whole(digest, INDEX_BYTES)?;
    let index: ImageIndex = wire::decode(&bytes).map_err(Unusable::Undecodable)?;
    index.check(sizes.frame).map_err(Unusable::Bad)?;
    if index.arch != arch {
        return Err(Unusable::OtherArch { image: index.arch, machine: arch }.into());
    }
    if index.raw_bytes > sizes.slot {
        return Err(Unusable::TooLarge { image: index.raw_bytes, slot: sizes.slot }.into());
    }
    Ok(index)
}

/// What the marker says about a system that was just written.
pub(crate) fn new_slot(system: SystemId, index: &ImageIndex, build_id: Option<Digest>) -> Slot {
    Slot {
        image: system.image,
        uki: system.uki,
        uki_name: uki_name(&index.kernel_release, &system.uki),
        kernel_release: index.kernel_release.clone(),
        written: 1,
        tries_left: TRIES,
        good: false,
        // The marker has little room.
        version: Some(index.version.chars().filter(|c| (' '..='~').contains(c)).take(64).collect()),
        built_at: index.built_at,
        build_id,
    }
}
