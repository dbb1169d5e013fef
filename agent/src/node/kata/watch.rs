//! Notices when somebody changes Kata's files while the agent runs, as kata-deploy does when it is installed or removed.
//!
//! Each round compares the files' metadata. Only after a change are their digests verified again.

use super::containerd::CONTAINERD;
use super::unpack::Contents;
use super::{CURRENT, files_are_intact, layout};
use crate::state::Root;
use crate::tasks::Task;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;

#[derive(Debug, Default)]
pub(crate) struct FileWatch {
    /// The metadata of the files that were verified last.
    stamp: Option<u64>,
    verifying: Task<bool>,
    pub(crate) is_damaged: bool,
    /// Damage was found, and no repair was started for it yet. Whoever starts one clears this.
    pub(crate) needs_repair: bool,
    /// A file that the archive itself lacked. Earlier releases installed any archive.
    pub(crate) missing: Option<String>,
}

impl FileWatch {
    /// The first call must come after the files were verified.
    pub(crate) async fn look(&mut self, root: &Root) {
        if let Some(intact) = self.verifying.try_join().await {
            self.is_damaged = !intact.unwrap_or(false);
            self.needs_repair = self.is_damaged;
            self.missing = layout::missing(&root.path(CURRENT));
        }
        let stamp = Some(stamp(root));
        if self.verifying.is_busy() || stamp == self.stamp {
            return;
        }
        if std::mem::replace(&mut self.stamp, stamp).is_none() {
            self.missing = layout::missing(&root.path(CURRENT));
        } else {
            let root = root.clone();
            self.verifying = Task::start_blocking(move || files_are_intact(&root));
        }
    }
}

fn stamp(root: &Root) -> u64 {
    let (tree, mut hasher) = (root.path(CURRENT), DefaultHasher::new());
    for file in Contents::read(&tree).iter().flat_map(|contents| &contents.files) {
        let found = tree.join(&file.path).symlink_metadata().ok();
        found.map(|found| (found.ino(), found.len(), found.ctime(), found.ctime_nsec())).hash(&mut hasher);
    }
    hasher.finish()
}

/// The file with which kata-deploy has configured this node's containerd.
pub(crate) fn kata_deploy_file(root: &Root) -> Option<String> {
    let directories = [
        format!("{CONTAINERD}/config-v3.toml.d"),
        format!("{CONTAINERD}/config.toml.d"),
        // Older releases of kata-deploy.
        "/opt/kata/containerd/config.d".into(),
    ];
    directories
        .into_iter()
        .map(|directory| format!("{directory}/kata-deploy.toml"))
        .find(|file| root.exists(file))
}
