//! The errors of an install: the step, the cause, and whether trying again may help.

use super::choose::DiskRefusal;
use super::claim::ClaimError;
use super::esp::EspError;
use super::mkdata::DataError;
use crate::disk::plan::Unfit;
use crate::image::write::WriteError;
use crate::net::fetch::FetchError;
use muster_protocol::fat::FatError;
use muster_protocol::ids::Arch;
use muster_protocol::image::BadImage;
use muster_protocol::wire::Undecodable;
use muster_protocol::words;
use std::io;

words!(
    /// The steps in their order.
    Step {
        Claim = "claim",
        Choose = "choose",
        Wipe = "wipe",
        Partition = "partition",
        Write = "write",
        Verify = "verify",
        Esp = "esp",
        Seed = "seed",
        BootEntry = "bootentry",
        Mark = "mark",
        Reboot = "reboot",
    }
);

#[derive(Debug, thiserror::Error)]
#[error("install stopped at step `{step}`")]
pub struct Failed {
    pub step: Step,
    #[source]
    pub cause: Cause,
}

#[derive(Debug, thiserror::Error)]
pub enum Cause {
    #[error(transparent)]
    Refused(DiskRefusal),
    #[error("the provisioner did not answer the claim")]
    NoAnswer(#[source] anyhow::Error),
    #[error("the claim failed")]
    Claim(#[source] ClaimError),
    #[error("the disk does not fit the layout")]
    Unfit(#[source] Unfit),
    #[error("the node image cannot be installed")]
    Image(#[source] ImageError),
    #[error("cannot download {what}")]
    Fetch { what: &'static str, source: FetchError },
    #[error("writing the node image failed")]
    Write(#[source] WriteError),
    #[error("{count} frames of the node image read back wrong, the first is {first}; the disk may be faulty")]
    Unverified { count: usize, first: usize },
    #[error("cannot write the EFI system partition")]
    Esp(#[source] EspError),
    #[error("cannot create the data partition")]
    Data(#[source] DataError),
    #[error("reading or writing the disk failed")]
    Disk(#[source] io::Error),
    #[error("cannot reboot")]
    Reboot(#[source] io::Error),
}

#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("cannot decode its frame table")]
    Undecodable(#[source] Undecodable),
    #[error("its frame table is not valid")]
    Bad(#[source] BadImage),
    #[error("it is for {image}, but this machine is {machine}")]
    OtherArch { image: Arch, machine: Arch },
    #[error("it has {image} bytes, but a slot has only {slot}")]
    TooLarge { image: u64, slot: u64 },
    #[error("boot loader and UKI do not fit on the EFI system partition")]
    Boot(#[source] FatError),
}

impl Cause {
    /// Whether trying again may help.
    /// Otherwise the machine waits until a person or the provisioner changes something.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::NoAnswer(_) | Self::Fetch { .. } | Self::Write(_) | Self::Unverified { .. } => true,
            Self::Esp(EspError::Disk(_) | EspError::ReadBack { .. }) => true,
            Self::Data(_) | Self::Disk(_) | Self::Reboot(_) => true,
            Self::Esp(EspError::Layout(_)) => false,
            Self::Refused(_) | Self::Claim(_) | Self::Unfit(_) | Self::Image(_) => false,
        }
    }
}
