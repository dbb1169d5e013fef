//! Why a node refuses a step of an OS update. Nothing was written then.

use muster_protocol::ids::{ClusterId, Digest, Number};
use muster_protocol::marker::Slot;
use muster_protocol::slot::SlotId;
use muster_protocol::system::SystemId;

/// Why a node keeps its boot image. It is also part of the status.
pub(super) const NO_VARIABLES: &str = "its EFI variables cannot be written";
const NOT_OURS: &str = "this disk no longer belongs to Muster, so nothing was written";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "{NOT_OURS}: it has no marker of a complete install in cluster {cluster}\nhint: muster node reinstall NAME"
    )]
    NoMarker { cluster: ClusterId },
    #[error(
        "{NOT_OURS}: another OS has taken it over since install order {order}\nhint: muster node reinstall NAME"
    )]
    Taken { order: Number },
    #[error(
        "an OS update could overwrite the {description}\nhint: save its data, then muster node reinstall NAME"
    )]
    Partition { description: String },
    #[error("the marker does not list the running OS: node image {} in slot {slot_id}", shorten(.image))]
    UnknownRunning { slot_id: SlotId, image: Digest },
    #[error(
        "the running OS is still in its trial boot: {} in slot {slot_id}\nhint: wait until the node is ready or has rolled back",
        name(.system)
    )]
    OnTrial { slot_id: SlotId, system: Box<Slot> },
    #[error(
        "the node image is for kernel {node_image}, but the boot image has {boot_image}\nhint: pass a matching pair to `muster image build`"
    )]
    OtherKernel { node_image: String, boot_image: String },
    #[error(
        "this boot image is too old for a trial boot: {} has no build ID\nhint: build a new one with `muster image build`",
        shorten(.uki)
    )]
    NoBuildId { uki: Digest },
    #[error("this node cannot switch to another boot image ({}): {NO_VARIABLES}", shorten(.uki))]
    NoVariables { uki: Digest },
    #[error(
        "this OS version is not on the node's disk: slot {slot_id} has {}, not {}\nhint: muster apply --system",
        .found.as_deref().map_or("no OS".into(), name),
        name_images(.wanted)
    )]
    NotOnDisk { slot_id: SlotId, wanted: SystemId, found: Option<Box<Slot>> },
    #[error(
        "this OS update has failed on this node: {} in slot {slot_id}\nhint: run `muster apply --system` to write it again",
        name(.system)
    )]
    Failed { slot_id: SlotId, system: Box<Slot> },
    #[error("its boot image on the disk is damaged: `{uki_name}.efi` has digest {}, not {}", shorten(.found), shorten(.wanted))]
    DamagedBootImage { uki_name: String, wanted: Digest, found: Digest },
}

fn name(system: &Slot) -> String {
    let images = name_images(&system.system_id());
    system.version.as_ref().map_or(images.clone(), |version| format!("version {version} ({images})"))
}

fn name_images(system: &SystemId) -> String {
    format!("node image {} with boot image {}", shorten(&system.image), shorten(&system.uki))
}

/// As many digits as `muster image list` shows.
fn shorten(digest: &Digest) -> String {
    format!("{:.12}", digest.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::a_slot;

    #[test]
    fn a_refusal_names_version_slot_and_digests_before_its_hint() {
        let (image, uki) = (Digest([0x11; 32]), Digest([0x22; 32]));
        let refuse = |found: Option<Slot>| {
            let wanted = SystemId { image: Digest([0x33; 32]), uki };
            Refusal::NotOnDisk { slot_id: SlotId::B, wanted, found: found.map(Box::new) }.to_string()
        };
        assert_eq!(
            refuse(Some(Slot { image, uki, version: Some("7".into()), ..a_slot() })),
            "this OS version is not on the node's disk: slot B has version 7 (node image 111111111111 with boot image \
             222222222222), not node image 333333333333 with boot image 222222222222\nhint: muster apply --system"
        );
        assert!(refuse(None).contains("slot B has no OS, not"));
    }
}
