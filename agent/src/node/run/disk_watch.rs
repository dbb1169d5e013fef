//! Watches the file system of `/var`, and keeps the agent's files and the journal working when it fails.

use crate::node::report::system_disk::inspect_system_disk;
use crate::node::run::node_state::NodeState;
use crate::node::run::problems::Topic;
use crate::program::Program;
use crate::state::Root;
use crate::tasks::Task;
use std::time::Duration;

/// An empty file: journald was told to log to memory.
const JOURNAL_IN_MEMORY: &str = "/run/muster/journal-in-memory";
/// The journal on the disk may be unreadable, but the kernel still has its own messages.
const REPEAT_KERNEL_ERRORS: &str =
    "dmesg --level=emerg,alert,crit,err,warn | tail -n 40 | systemd-cat -t dmesg";
const JOURNALCTL_TIMEOUT: Duration = Duration::from_secs(60);
const JOURNALCTL_RETRY_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct SystemDiskWatch {
    journalctl: Task<()>,
}

impl SystemDiskWatch {
    /// Call this in every round, unless the machine is leaving the cluster.
    pub(super) fn follow(&mut self, node: &mut NodeState, now_ms: u64) {
        let root = &node.root;
        node.seen.system_disk = inspect_system_disk(root);
        let is_unusable = node.seen.system_disk.fault.is_some();
        node.memory.problems.check(Topic::Unsaved, root.save_remembered());
        if !is_unusable {
            node.memory.problems.check(Topic::Reserve, root.refill_reserve());
        }
        if root.exists(JOURNAL_IN_MEMORY) != is_unusable {
            let start = || Task::start(move_journal(root.clone(), is_unusable));
            self.journalctl.repeat(now_ms, JOURNALCTL_RETRY_MS, start);
        }
    }
}

/// journald drops what it cannot write, and that includes the kernel's messages about the disk.
async fn move_journal(root: Root, to_memory: bool) {
    let option = if to_memory { "--relinquish-var" } else { "--flush" };
    let ended = Program::new(root.path("/usr/bin/journalctl"), JOURNALCTL_TIMEOUT).arg(option).run().await;
    if ended.is_ok_and(|output| output.status.success()) {
        let mut shell = Program::new(root.path("/bin/sh"), JOURNALCTL_TIMEOUT);
        if to_memory && let Err(error) = shell.args(["-c", REPEAT_KERNEL_ERRORS]).run().await {
            tracing::warn!(%error, "cannot copy the kernel's errors into the journal");
        }
        // Without the file's change, a later round only repeats the command.
        let _is_noted = match to_memory {
            true => root.publish(JOURNAL_IN_MEMORY, b"").is_ok(),
            false => root.remove(JOURNAL_IN_MEMORY).is_ok(),
        };
    }
}
