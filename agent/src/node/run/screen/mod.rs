//! Shows the status of an installed node on its screen and its serial ports. An adopted machine's consoles are left alone.
//!
//! On a screen, the status stays at the top, and the messages of kernel and systemd scroll below it. Hiding them
//! would hide a kernel panic, too. A serial port is a log: it gets plain text, and only changes.

/// Renders the status.
mod text;

pub(super) use text::Page;

use crate::console::{self, is_screen};
use crate::state::{BOOT, Root};

/// What the serial ports got last. It keeps a service that restarts again and again from repeating itself.
const PRINTED: &str = "/run/muster/screen";
/// A graphics driver that loads, or a program that resets the terminal, ends the protection of the status.
const REPAINT_MS: u64 = 10_000;
/// The shortest pause on a serial port before another state, and before any other change.
const STATE_PAUSE_MS: u64 = 5_000;
const DETAIL_PAUSE_MS: u64 = 30_000;

/// The consoles of this node, and what they show.
#[derive(Debug)]
pub(super) struct Consoles {
    /// `None` unless Muster's PID 1 has booted this machine.
    root: Option<Root>,
    painted: Option<(Page, u64)>,
    printed: Option<(Page, u64)>,
}

impl Consoles {
    pub(super) fn find(root: &Root) -> Self {
        let is_ours = root.boot(&root.path(BOOT)).ok().flatten().is_some_and(|boot| !boot.adopted);
        Self { root: is_ours.then(|| root.clone()), painted: None, printed: None }
    }

    /// Call it in every round: a change that has to wait is shown by a later call.
    pub(super) fn show(&mut self, page: &Page, now_ms: u64) {
        let Some(root) = &self.root else { return };
        let is_new = self.painted.as_ref().is_none_or(|(painted, _)| painted != page);
        if is_new || self.painted.as_ref().is_some_and(|(_, at_ms)| now_ms >= at_ms + REPAINT_MS) {
            let bytes = paint(&page.text, is_new);
            let screens = console::open(root.as_path(), is_screen);
            screens.iter().for_each(|screen| screen.write(bytes.as_bytes()));
            self.painted = Some((page.clone(), now_ms));
        }
        if self.printed.as_ref().is_none_or(|(printed, at_ms)| is_due(printed, page, now_ms - at_ms)) {
            // If the file cannot be written, the text may be printed twice.
            if root.write_if_other(PRINTED, page.text.as_bytes(), 0o644).unwrap_or(true) {
                console::print(root.as_path(), &format!("\n{}\n", page.text));
            }
            self.printed = Some((page.clone(), now_ms));
        }
    }

    /// Shows the last page of this process without a pause.
    pub(super) fn show_last(&mut self, page: &Page) {
        (self.painted, self.printed) = (None, None);
        self.show(page, 0);
    }
}

/// Whether a serial port that got `printed` so long ago gets `page` now.
fn is_due(printed: &Page, page: &Page, since_ms: u64) -> bool {
    printed != page && since_ms >= if printed.state == page.state { DETAIL_PAUSE_MS } else { STATE_PAUSE_MS }
}

/// Draws `text` at the top of a Linux console, and makes the rows below it the scrolling region (console_codes(4)).
/// There is no line feed, because the kernel could put a message between two lines.
fn paint(text: &str, clears: bool) -> String {
    let lines: String =
        text.lines().zip(1..).map(|(line, row)| format!("\x1b[{row};1H{line}\x1b[K")).collect();
    let clear = if clears { "\x1b[J" } else { "" };
    format!("\x1b[0m{lines}{clear}\x1b[{}r\x1b[999;1H", text.lines().count() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::BootRecord;
    use crate::testing::{Scratch, a_boot, scratch};

    /// A machine with a screen and a serial port, which are files.
    fn machine(adopted: bool) -> Scratch {
        let root = scratch();
        root.publish(BOOT, &serde_json::to_vec(&BootRecord { adopted, ..a_boot() }).unwrap()).unwrap();
        root.publish("/sys/class/tty/console/active", b"tty0 ttyS0\n").unwrap();
        ["/dev/tty0", "/dev/ttyS0"].iter().for_each(|console| root.publish(console, b"").unwrap());
        root
    }

    /// What screen and serial port got since the last call.
    fn take(root: &Root) -> [String; 2] {
        ["/dev/tty0", "/dev/ttyS0"].map(|console| {
            let got = root.read(console).unwrap().unwrap();
            root.publish(console, b"").unwrap();
            String::from_utf8(got).unwrap()
        })
    }

    fn page(state: &str, detail: &str) -> Page {
        Page { state: state.into(), text: format!("{state}\n{detail}\n") }
    }

    #[test]
    fn a_screen_keeps_the_status_above_other_messages_and_a_serial_port_gets_plain_text() {
        let root = machine(false);
        let mut consoles = Consoles::find(&root);
        consoles.show(&page("READY", "a"), 0);
        let lines = "\x1b[0m\x1b[1;1HREADY\x1b[K\x1b[2;1Ha\x1b[K";
        let region = "\x1b[3r\x1b[999;1H";
        assert_eq!(take(&root), [format!("{lines}\x1b[J{region}"), "\r\nREADY\r\na\r\n\r\n".into()]);
        consoles.show(&page("READY", "a"), REPAINT_MS - 1);
        assert_eq!(take(&root), ["", ""]);
        consoles.show(&page("READY", "a"), 10 * DETAIL_PAUSE_MS);
        assert_eq!(take(&root), [format!("{lines}{region}"), String::new()], "the messages stay");
    }

    #[test]
    fn a_screen_gets_each_change_at_once_and_a_serial_port_after_a_pause() {
        let root = machine(false);
        let mut consoles = Consoles::find(&root);
        let mut shows = |state, detail, at_s: u64| {
            consoles.show(&page(state, detail), at_s * 1000);
            take(&root).map(|got| got.contains(detail))
        };
        assert_eq!(shows("JOINING", "one", 0), [true, true]);
        assert_eq!(shows("READY", "two", 4), [true, false]);
        assert_eq!(shows("READY", "two", 5), [false, true]);
        assert_eq!(shows("READY", "three", 34), [true, false]);
        assert_eq!(shows("READY", "three", 35), [false, true]);
    }

    #[test]
    fn a_service_that_fails_at_each_start_prints_that_once() {
        let root = machine(false);
        for is_first in [true, false] {
            Consoles::find(&root).show_last(&page("FAILED", "why"));
            assert_eq!(take(&root).map(|got| got.contains("why")), [true, is_first]);
        }
    }

    #[test]
    fn steps_of_the_boot_stay_off_the_screen() {
        let root = machine(false);
        console::say(root.as_path(), "step ready begins");
        assert_eq!(take(&root).map(|got| got.contains("step ready")), [false, true]);
    }

    #[test]
    fn an_adopted_machine_shows_nothing() {
        let root = machine(true);
        Consoles::find(&root).show(&page("READY", "a"), 0);
        assert_eq!(take(&root), ["", ""]);
    }

    #[test]
    fn consoles_that_are_missing_or_fail_stop_nothing() {
        let root = machine(false);
        root.remove("/dev/tty0").unwrap();
        root.remove("/dev/ttyS0").unwrap();
        std::os::unix::fs::symlink("/dev/full", root.path("/dev/ttyS0")).unwrap();
        Consoles::find(&root).show(&page("READY", "a"), 0);
        assert_eq!(root.read(PRINTED).unwrap().unwrap(), b"READY\na\n");
    }
}
