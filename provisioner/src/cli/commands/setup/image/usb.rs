//! `muster image usb`: writes the image of a USB stick to a file, never to a device.

use crate::api::artifacts::ArtifactKind;
use crate::cli::operations::artifacts::list_registered;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::durable;
use crate::image::usb::stick;
use crate::store::artifacts::{self, Register, latest};
use crate::store::state_dir::StateDir;
use anyhow::{Context, ensure};
use muster_protocol::ids::{Arch, Digest};
use std::path::Path;

const COPY: &str = "bs=4M conv=fsync";

pub(super) fn run(common: &Common, file: &Path) -> Result<(), Failure> {
    if !is_place_for_a_file(file) {
        return Err(Code::Usage.because(format!(
            "`{}` is not a regular file, and this command never writes to a device\nhint: muster image usb muster.img, then dd if=muster.img of=/dev/STICK {COPY}",
            file.display()
        )));
    }
    let (register, folder) =
        (Register::of(&list_registered(common)?), StateDir::new(&common.state).artifacts());
    let mut boot_images = Vec::new();
    for arch in Arch::ALL {
        let row = latest(&register, ArtifactKind::Uki, *arch, None)?;
        if let Some(uki) = row.as_ref().and_then(|row| row.files.first()) {
            boot_images.push((*arch, read(&folder, &uki.digest)?));
        }
    }
    if boot_images.is_empty() {
        return Err(Code::NotFound.because("there is no boot image yet\nhint: muster image build"));
    }
    let (image, name) = (stick(&boot_images)?, file.display());
    write(file, &image)?;
    let arches: Vec<&str> = boot_images.iter().map(|(arch, _)| arch.word()).collect();
    print::note(&format!(
        "{name} has the boot image for {} ({}). To write it to a USB stick, which erases the stick (lsblk shows its name):\n  dd if={name} of=/dev/STICK {COPY}",
        arches.join(" and "),
        print::bytes(image.len() as u64)
    ));
    Ok(())
}

/// A name below `/dev` that does not exist is a device that is not plugged in.
fn is_place_for_a_file(file: &Path) -> bool {
    match file.symlink_metadata() {
        Ok(found) => found.is_file(),
        Err(_) => !file.starts_with("/dev") || file.starts_with("/dev/shm"),
    }
}

fn read(folder: &Path, digest: &Digest) -> anyhow::Result<Vec<u8>> {
    let path = artifacts::path(folder, digest);
    let cannot = || format!("cannot read `{}`\nhint: run this as root on the provisioner", path.display());
    let bytes = std::fs::read(&path).with_context(cannot)?;
    ensure!(Digest::of(&bytes) == *digest, "`{}` is damaged\nhint: muster image build", path.display());
    Ok(bytes)
}

/// The whole file or nothing.
fn write(file: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    durable::replace(file, bytes, durable::ORDINARY)
        .with_context(|| format!("cannot write `{}`", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stick_that_is_not_plugged_in_does_not_become_a_file() {
        assert!(!is_place_for_a_file(Path::new("/dev/no-such-stick")));
        assert!(is_place_for_a_file(Path::new("no-such-file.img")));
    }
}
