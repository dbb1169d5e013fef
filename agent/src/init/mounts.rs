//! Mounts `/proc`, `/sys`, `/dev`, `/run` and `/tmp`.

use anyhow::Context;
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use std::fs;
use std::path::Path;

struct KernelMount {
    kind: &'static str,
    at: &'static str,
    flags: MsFlags,
    data: &'static str,
}

const NODEV: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV);
const NODEV_NOEXEC: MsFlags = NODEV.union(MsFlags::MS_NOEXEC);

const MOUNTS: &[KernelMount] = &[
    KernelMount { kind: "proc", at: "/proc", flags: NODEV_NOEXEC, data: "" },
    KernelMount { kind: "sysfs", at: "/sys", flags: NODEV_NOEXEC, data: "" },
    KernelMount { kind: "devtmpfs", at: "/dev", flags: MsFlags::MS_NOSUID, data: "mode=0755" },
    KernelMount {
        kind: "devpts",
        at: "/dev/pts",
        flags: MsFlags::MS_NOSUID,
        data: "mode=0620,ptmxmode=0666,gid=5",
    },
    KernelMount { kind: "tmpfs", at: "/dev/shm", flags: NODEV, data: "mode=1777" },
    // Without noexec, because the node service runs from here.
    KernelMount { kind: "tmpfs", at: "/run", flags: NODEV, data: "mode=0755" },
    KernelMount { kind: "tmpfs", at: "/tmp", flags: NODEV, data: "mode=1777" },
];

pub(super) fn mount_all() -> anyhow::Result<()> {
    for one in MOUNTS {
        fs::create_dir_all(one.at).with_context(|| format!("creating {}", one.at))?;
        match mount(Some(one.kind), one.at, Some(one.kind), one.flags, Some(one.data)) {
            // Already mounted, for example by the kernel (CONFIG_DEVTMPFS_MOUNT).
            Ok(()) | Err(Errno::EBUSY) => {}
            Err(error) => return Err(error).with_context(|| format!("mounting {} on {}", one.kind, one.at)),
        }
    }
    // By default the kernel drops log lines of a program that writes more than ten in five seconds. The
    // newline is needed. This fails if the command line sets `printk.devkmsg=`; then some lines are lost.
    let _limited = fs::write("/proc/sys/kernel/printk_devkmsg", "on\n");
    Ok(())
}

/// Mounts the EFI variables, if the firmware has any.
pub(super) fn mount_efivars() -> anyhow::Result<()> {
    let at = "/sys/firmware/efi/efivars";
    if !Path::new(at).is_dir() {
        return Ok(());
    }
    match mount(Some("efivarfs"), at, Some("efivarfs"), NODEV_NOEXEC, None::<&str>) {
        Ok(()) | Err(Errno::EBUSY) => Ok(()),
        Err(error) => Err(error).context("mounting efivarfs"),
    }
}
