//! Opens the machine's consoles and writes to them.
//!
//! A console may be missing, fail every write, or never drain. None of that is an error, and none delays the caller for long.

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::termios::{self, BaudRate, FlushArg, SetArg};
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// A console that makes no progress for this long is stalled.
const PATIENCE: Duration = Duration::from_millis(200);
/// How often a full console is tried again.
const RETRY_MS: u8 = 5;

nix::ioctl_read_bad!(output_queue, libc::TIOCOUTQ, libc::c_int);

/// A screen or a serial port, open for writing.
pub(crate) struct Console {
    file: File,
    /// Nobody waits for a stalled console until it accepts text again.
    stalled: AtomicBool,
}

impl Console {
    fn open(path: &Path) -> Option<Self> {
        // Without O_NONBLOCK, flow control or the Scroll Lock key could block PID 1.
        let options = libc::O_NOCTTY | libc::O_NONBLOCK;
        let file = File::options().write(true).custom_flags(options).open(path).ok()?;
        Some(Self { file, stalled: AtomicBool::new(false) })
    }

    /// Writes as much as the console accepts, and drops the rest.
    pub(crate) fn write(&self, mut bytes: &[u8]) {
        let mut progress = Instant::now();
        while !bytes.is_empty() {
            match (&self.file).write(bytes) {
                Ok(0) => return,
                Ok(written) => {
                    bytes = bytes.get(written..).unwrap_or_default();
                    progress = Instant::now();
                    self.stalled.store(false, Ordering::Relaxed);
                }
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                    if self.is_stalled(progress) {
                        return;
                    }
                    let _ready = poll(&mut [PollFd::new(self.file.as_fd(), PollFlags::POLLOUT)], RETRY_MS);
                }
                Err(_) => return,
            }
        }
    }

    /// Waits until a serial port has sent its text, and discards the text if the port stalls. Otherwise a reboot would cut
    /// off the last lines, and closing a stalled port would block for 30 s, also with O_NONBLOCK.
    pub(crate) fn drain(&self) {
        let (mut least, mut progress) = (libc::c_int::MAX, Instant::now());
        while let Some(queued) = self.queued() {
            if queued < least {
                (least, progress) = (queued, Instant::now());
            }
            if self.is_stalled(progress) {
                let _kept = termios::tcflush(&self.file, FlushArg::TCOFLUSH);
                return;
            }
            let _passed = poll(&mut [], PollTimeout::from(RETRY_MS));
        }
    }

    fn is_stalled(&self, progress: Instant) -> bool {
        let is_late = progress.elapsed() >= PATIENCE;
        self.stalled.fetch_or(is_late, Ordering::Relaxed) || is_late
    }

    /// How many bytes wait to be sent, if any.
    fn queued(&self) -> Option<libc::c_int> {
        let mut bytes = 0;
        // SAFETY: the descriptor is open for the whole call, and TIOCOUTQ writes one int (tty_ioctl(4)). nix has no safe
        // wrapper, and tcdrain has no time limit.
        unsafe { output_queue(self.file.as_raw_fd(), &raw mut bytes) }.ok()?;
        (bytes > 0).then_some(bytes)
    }

    /// Sets the port to 115200 8N1. Ports that the kernel does not use start at 9600.
    fn set_speed(&self) {
        let Ok(mut settings) = termios::tcgetattr(&self.file) else { return };
        termios::cfmakeraw(&mut settings);
        if termios::cfsetspeed(&mut settings, BaudRate::B115200).is_ok() {
            // If this fails, the port shows garbage.
            let _unset = termios::tcsetattr(&self.file, SetArg::TCSANOW, &settings);
        }
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        self.drain();
    }
}

/// Opens the kernel's consoles and the first serial port. The kernel may not use that port, because the command
/// line built into a UKI is ignored when iPXE passes its own.
pub(crate) fn open_all(root: &Path) -> Vec<Console> {
    open(root, |_| true)
}

/// Like [`open_all`], but only the consoles whose name is `wanted`.
pub(crate) fn open(root: &Path, wanted: fn(&str) -> bool) -> Vec<Console> {
    let read = |file: &str| std::fs::read_to_string(root.join("sys/class/tty").join(file));
    let open = |name: &str| wanted(name).then(|| Console::open(&root.join("dev").join(name)))?;
    let active = read("console/active").unwrap_or_default();
    let active: Vec<&str> =
        active.split_whitespace().filter(|name| name.bytes().all(|c| c.is_ascii_alphanumeric())).collect();
    // Type 0 is a slot of the driver without a chip behind it.
    let has_chip = |name: &&str| read(&format!("{name}/type")).is_ok_and(|kind| kind.trim() != "0");
    let unused = ["ttyS0", "ttyAMA0"].into_iter().filter(|name| !active.contains(name)).filter(has_chip);
    let unused = unused.filter_map(open).inspect(Console::set_speed);
    active.iter().copied().filter_map(open).chain(unused).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    #[test]
    fn the_serial_port_is_used_if_it_has_a_chip_also_when_the_kernel_does_not_use_it() {
        for (active, kind, expected) in [("tty0", "4", "x"), ("tty0", "0", ""), ("ttyS0 tty0", "4", "x")] {
            let root = scratch();
            root.write("/sys/class/tty/console/active", active.as_bytes(), 0o644).unwrap();
            root.write("/sys/class/tty/ttyS0/type", kind.as_bytes(), 0o644).unwrap();
            root.write("/dev/tty0", b"", 0o644).unwrap();
            root.write("/dev/ttyS0", b"", 0o644).unwrap();
            let consoles = open_all(root.as_path());
            assert_eq!(consoles.len(), 1 + expected.len());
            consoles.iter().for_each(|console| console.write(b"x"));
            let shown = |name| std::fs::read_to_string(root.path(name)).unwrap();
            assert_eq!((&*shown("/dev/tty0"), &*shown("/dev/ttyS0")), ("x", expected));
        }
    }

    #[test]
    fn a_console_that_never_drains_is_waited_for_once() {
        let terminal = nix::pty::openpty(None, None).unwrap();
        let console = Console::open(&nix::unistd::ttyname(&terminal.slave).unwrap()).unwrap();
        console.write(&vec![b'x'; 1 << 20]);
        let began = Instant::now();
        (0..100).for_each(|_| console.write(b"one more line\r\n"));
        drop(console);
        assert!(began.elapsed() < 50 * PATIENCE, "{:?}", began.elapsed());
    }
}
