//! Tells a container machine from a real one. A container shares the host's kernel, so its kubelet must change no sysctl.

use crate::base::paths::write;
use anyhow::{Context, ensure};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

/// The values that the kubelet would write (pkg/kubelet/cm/container_manager_linux.go).
const SYSCTLS: [(&str, &str); 6] = [
    ("vm/overcommit_memory", "1"),
    ("vm/panic_on_oom", "0"),
    ("kernel/panic", "10"),
    ("kernel/panic_on_oops", "1"),
    ("kernel/keys/root_maxkeys", "1000000"),
    ("kernel/keys/root_maxbytes", "25000000"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Host {
    /// It has its own kernel. The kubelet runs as in k3s.
    Machine,
    /// Pods get no control groups, so their limits do nothing.
    Container,
}

impl Host {
    /// systemd writes this file only in a container.
    pub fn detect() -> Self {
        if Path::new("/run/systemd/container").exists() { Self::Container } else { Self::Machine }
    }

    /// In a container, covers the read-only sysctls with plain files that have the wanted values. The mounts are in the
    /// container's own namespace, and last until it ends.
    pub fn prepare(self, run: &Path) -> anyhow::Result<()> {
        if self == Self::Machine {
            return Ok(());
        }
        if !Path::new("/dev/kmsg").exists() {
            symlink("null", "/dev/kmsg").context("linking /dev/kmsg")?;
        }
        for (key, value) in SYSCTLS {
            let (sysctl, cover) = (Path::new("/proc/sys").join(key), run.join("sysctl").join(key));
            if std::fs::read_to_string(&sysctl).is_ok_and(|now| now.trim() == value) {
                continue;
            }
            write(&cover, 0o644, value.as_bytes()).with_context(|| format!("writing {}", cover.display()))?;
            let mounted = Command::new("mount").arg("--bind").args([&cover, &sysctl]).status();
            ensure!(mounted.context("running mount")?.success(), "cannot cover {}", sysctl.display());
        }
        Ok(())
    }
}
