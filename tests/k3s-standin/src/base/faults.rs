//! Faults that a test can switch on while k3s runs: the file `standin-faults` in the data directory has one name per
//! line.
//!
//! The real k3s has no such file. The names are in [`Fault::name`].

use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A joining server is added to the member list, but its etcd never starts.
    JoinStopsAfterAdd,
    /// The leader does not check its learners, so none is promoted.
    PromotionWaits,
    /// The leader treats its learner as one without progress.
    LearnerStalls,
    /// The kubelet reports its Node as not ready.
    KubeletNotReady,
    /// `--cluster-reset` does not begin.
    ResetWaits,
    /// `--cluster-reset` rewrites the database, but never ends.
    ResetHangs,
}

impl Fault {
    fn name(self) -> &'static str {
        match self {
            Self::JoinStopsAfterAdd => "join-stops-after-add",
            Self::PromotionWaits => "promotion-waits",
            Self::LearnerStalls => "learner-stalls",
            Self::KubeletNotReady => "kubelet-not-ready",
            Self::ResetWaits => "reset-waits",
            Self::ResetHangs => "reset-hangs",
        }
    }
}

pub struct Faults {
    file: PathBuf,
}

impl Faults {
    pub fn of(data_dir: &Path) -> Self {
        Self { file: data_dir.join("standin-faults") }
    }

    pub fn is_on(&self, fault: Fault) -> bool {
        std::fs::read_to_string(&self.file)
            .is_ok_and(|text| text.lines().any(|line| line.trim() == fault.name()))
    }
}
