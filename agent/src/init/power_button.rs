//! The power button in the boot image. A press switches the machine off, but never while it writes to a disk.
//!
//! The kernel queues the press. PID 1 looks for it while it waits, and when an install has ended.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

/// `struct input_event` (linux/input.h) on 64-bit machines: 16 bytes of time, then type, code and value.
const EVENT_BYTES: usize = 24;
/// EV_KEY, KEY_POWER, pressed. Both architectures are little-endian.
const PRESS: [u8; 8] = [1, 0, 116, 0, 1, 0, 0, 0];
const LOOK: Duration = Duration::from_millis(250);

/// All input devices, because a machine may have several power buttons.
#[derive(Default)]
pub(super) struct PowerButton(Vec<File>);

impl PowerButton {
    pub(super) fn open(root: &Path) -> Self {
        let devices = std::fs::read_dir(root.join("dev/input")).into_iter().flatten().flatten();
        let devices = devices.filter(|device| device.file_name().to_string_lossy().starts_with("event"));
        let open = |path| File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path).ok();
        Self(devices.filter_map(|device| open(device.path())).collect())
    }

    /// Whether it was pressed since the last call.
    pub(super) fn was_pressed(&self) -> bool {
        self.0.iter().any(|mut device| {
            let mut event = [0; EVENT_BYTES];
            std::iter::from_fn(|| device.read_exact(&mut event).ok().map(|()| event.ends_with(&PRESS)))
                .any(|is_press| is_press)
        })
    }

    pub(super) async fn pressed(&self) {
        while !self.was_pressed() {
            tokio::time::sleep(LOOK).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    #[test]
    fn only_a_press_of_the_power_key_counts_and_only_once() {
        let event = |code: u16, value: i32| {
            [&[7; 16][..], &1_u16.to_le_bytes(), &code.to_le_bytes(), &value.to_le_bytes()].concat()
        };
        let root = scratch();
        assert!(!PowerButton::open(root.as_path()).was_pressed(), "there is no button");
        let (enter, release) = (event(28, 1), event(116, 0));
        root.write("/dev/input/event0", &[&enter[..], &release].concat(), 0o600).unwrap();
        assert!(!PowerButton::open(root.as_path()).was_pressed());
        root.write("/dev/input/event1", &[enter, event(116, 1), release].concat(), 0o600).unwrap();
        let button = PowerButton::open(root.as_path());
        assert!(button.was_pressed() && !button.was_pressed());
    }
}
