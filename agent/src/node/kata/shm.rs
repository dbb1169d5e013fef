//! Sizes `/dev/shm`. QEMU keeps the memory of all Kata guests there, and by default it holds only half of the node's
//! memory. The kubelet does not know that, so pods would die below their limits. The size is a limit and reserves nothing.

use crate::state::Root;
use anyhow::Context;
use nix::mount::{MsFlags, mount};
use nix::sys::statvfs::{FsFlags, statvfs};

const SHM: &str = "/dev/shm";
/// The size in bytes before Muster changed it, and after. A restart resets both this file and the mount.
const SIZES: &str = "/run/muster/shm";

/// Makes it as large as `memory`, unless it is that large already. `is_leaving` is asked only then.
pub(crate) fn enlarge(root: &Root, memory: u64, is_leaving: impl FnOnce() -> bool) -> anyhow::Result<()> {
    if !root.is_system() {
        return Ok(());
    }
    anyhow::ensure!(memory > 0, "the memory size is unknown");
    let (size, flags) = read()?;
    if !is_too_small(size, memory) || is_leaving() {
        return Ok(());
    }
    root.publish(SIZES, &serde_json::to_vec(&(size, memory))?)
        .with_context(|| format!("cannot write {SIZES}"))?;
    resize(memory, flags)
}

/// Restores the size from before [`enlarge`], unless the owner has set another one since.
pub(crate) fn restore(root: &Root) -> anyhow::Result<()> {
    let Some(saved) = root.read(SIZES)?.filter(|_| root.is_system()) else { return Ok(()) };
    let (before, after): (u64, u64) = serde_json::from_slice(&saved)?;
    let (size, flags) = read()?;
    if size == after { resize(before, flags) } else { Ok(()) }
}

/// A tmpfs without a limit reports the size 0.
fn is_too_small(size: u64, memory: u64) -> bool {
    size != 0 && size < memory
}

/// The size, and the flags that a remount would clear unless it repeats them.
fn read() -> anyhow::Result<(u64, MsFlags)> {
    let found = statvfs(SHM).with_context(|| format!("cannot read the size of {SHM}"))?;
    let flags = [
        (FsFlags::ST_RDONLY, MsFlags::MS_RDONLY),
        (FsFlags::ST_NOSUID, MsFlags::MS_NOSUID),
        (FsFlags::ST_NODEV, MsFlags::MS_NODEV),
        (FsFlags::ST_NOEXEC, MsFlags::MS_NOEXEC),
    ];
    let flags = flags.into_iter().filter(|(is, _)| found.flags().contains(*is)).map(|(_, flag)| flag);
    #[allow(clippy::useless_conversion, reason = "these types differ between libcs")]
    let size = u64::from(found.blocks()).saturating_mul(u64::from(found.fragment_size()));
    Ok((size, flags.collect()))
}

fn resize(bytes: u64, flags: MsFlags) -> anyhow::Result<()> {
    let size = format!("size={bytes}");
    mount(None::<&str>, SHM, None::<&str>, flags | MsFlags::MS_REMOUNT, Some(size.as_str()))
        .with_context(|| format!("cannot remount {SHM} with {size}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_never_made_smaller() {
        assert_eq!([4, 8, 9, 0].map(|size| is_too_small(size, 8)), [true, false, false, false]);
    }
}
