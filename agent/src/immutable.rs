//! The immutable flag of a file or directory (`chattr +i`). While it is set, not even root can change it.

use std::ffi::c_long;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// FS_IMMUTABLE_FL
const IMMUTABLE: c_long = 0x10;

nix::ioctl_read!(get_flags, b'f', 1, c_long);
nix::ioctl_write_ptr!(set_flags, b'f', 2, c_long);

/// False on a file system without flags.
pub(crate) fn is_immutable(file: &File) -> bool {
    flags(file).is_ok_and(|flags| flags & IMMUTABLE != 0)
}

pub(crate) fn set_immutable(file: &File, wanted: bool) -> io::Result<()> {
    if is_immutable(file) != wanted {
        let flags = if wanted { flags(file)? | IMMUTABLE } else { flags(file)? & !IMMUTABLE };
        // SAFETY: as in `flags`; the kernel only reads the value.
        unsafe { set_flags(file.as_raw_fd(), &raw const flags) }?;
    }
    Ok(())
}

fn flags(file: &File) -> io::Result<c_long> {
    let mut flags: c_long = 0;
    // SAFETY: the descriptor is open for the whole call, and `flags` is a long, the type these two requests are
    // defined with (linux/fs.h; kernels write 32 of its bits). No safe wrapper exists in our dependencies.
    unsafe { get_flags(file.as_raw_fd(), &raw mut flags) }?;
    Ok(flags)
}
