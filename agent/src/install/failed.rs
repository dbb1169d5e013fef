//! The errors of an install: the step, the cause, and whether trying again may help.

use super::choose::DiskRefusal;
use super::claim::ClaimError;
use super::esp::EspError;
use super::mkdata::DataError;
use crate::disk::plan::Unfit;
use crate::image::index::ImageError;
use crate::image::verify::Unverified;
use crate::image::write::WriteError;
use crate::net::fetch::FetchError;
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
    #[error("cannot partition the disk")]
    Unfit(#[source] Unfit),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error("cannot download {what}")]
    Fetch { what: &'static str, source: FetchError },
    #[error("writing the node image failed")]
    Write(#[source] WriteError),
    #[error(transparent)]
    Unverified(#[from] Unverified),
    #[error("cannot write the EFI system partition")]
    Esp(#[source] EspError),
    #[error("cannot create the data partition")]
    Data(#[source] DataError),
    #[error("disk I/O failed")]
    Disk(#[source] io::Error),
    #[error("cannot reboot")]
    Reboot(#[source] io::Error),
}

impl Cause {
    /// Whether trying again may help.
    /// Otherwise the machine waits until an operator or the provisioner changes something.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::NoAnswer(_) | Self::Fetch { .. } | Self::Write(_) | Self::Unverified(_) => true,
            Self::Image(ImageError::Fetch(_)) => true,
            Self::Esp(EspError::Disk(_) | EspError::ReadBack(_)) => true,
            Self::Data(_) | Self::Disk(_) | Self::Reboot(_) => true,
            Self::Esp(EspError::Layout(_)) | Self::Image(ImageError::Unusable(_)) => false,
            Self::Refused(_) | Self::Claim(_) | Self::Unfit(_) => false,
        }
    }
}
