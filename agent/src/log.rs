//! The log. PID 1 writes to the kernel's log and every console, the node service to stderr.
//!
//! Each event is one plain line. The last lines are kept in memory, so that a failed boot can report them.
//! Errors of the outputs are ignored, because there is no other place to report them.

use crate::console::{self, Console};
use std::collections::VecDeque;
use std::fmt::Write as _;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::{Mutex, OnceLock};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// How many lines are kept for a report.
const KEPT: usize = 60;
/// The maximum length of a line, which may contain text from other machines.
const LONGEST: usize = 600;

/// The log of this process.
pub struct Log {
    /// Outside the lock, so that a panic can be shown whoever holds it.
    consoles: OnceLock<Vec<Console>>,
    stamped: bool,
    inner: Mutex<Lines>,
}

#[derive(Default)]
struct Lines {
    kmsg: Option<File>,
    /// The lines of PID 1 from before [`Log::attach`].
    early: String,
    kept: VecDeque<String>,
}

impl Log {
    /// A log for a service or a command, on stderr. journald adds the time.
    pub fn to_stderr() -> Self {
        Self { consoles: Vec::new().into(), stamped: false, inner: Mutex::default() }
    }

    /// A log for PID 1, with time stamps. It holds its lines back until [`Self::attach`] opens the consoles.
    pub fn of_pid_1() -> Self {
        Self { consoles: OnceLock::new(), stamped: true, inner: Mutex::default() }
    }

    /// Opens the kernel's log and all consoles, once `/dev` is mounted.
    /// stderr is used only if there is no console.
    pub fn attach(&self, root: &Path) {
        self.with(|inner| {
            inner.kmsg = File::options().write(true).open(root.join("dev/kmsg")).ok();
            self.consoles.get_or_init(|| console::open_all(root));
            self.show_at_once(&std::mem::take(&mut inner.early));
        });
    }

    /// Makes this the log of the process.
    pub fn install(self) -> &'static Self {
        let log: &'static Self = Box::leak(Box::new(self));
        // This fails if there is a log already. That is a bug, and the first log stays.
        if tracing::subscriber::set_global_default(log).is_err() {
            log.line("bug: the log was initialized twice");
        }
        log
    }

    /// The newest lines, oldest first.
    pub fn kept(&self) -> Vec<String> {
        self.with(|inner| inner.kept.iter().cloned().collect())
    }

    /// Shows text on all consoles without changes.
    pub fn show(&self, text: &str) {
        self.with(|_| self.show_at_once(text));
    }

    /// Like [`Self::show`], but without the lock, which a thread that panics may hold.
    pub(crate) fn show_at_once(&self, text: &str) {
        match self.consoles.get().filter(|consoles| !consoles.is_empty()) {
            Some(consoles) => {
                let text = text.replace('\n', "\r\n");
                consoles.iter().for_each(|console| console.write(text.as_bytes()));
            }
            None => drop(std::io::stderr().write_all(text.as_bytes())),
        }
    }

    /// Waits for serial ports to send what they have, before a reboot or the switch of the root.
    pub(crate) fn drain(&self) {
        self.consoles.get().into_iter().flatten().for_each(Console::drain);
    }

    fn line(&self, text: &str) {
        let stamp = console::time_stamp();
        let shown = if self.stamped { format!("{stamp} muster: {text}\n") } else { format!("{text}\n") };
        self.with(|inner| {
            if let Some(kmsg) = &mut inner.kmsg {
                // 15 means facility "user", level "debug". The kernel keeps such lines, but does not print
                // them on the consoles, which get them below.
                // If the kernel drops a line, the consoles still have it.
                let _lost = kmsg.write_all(format!("<15>muster: {text}\n").as_bytes());
            }
            match self.consoles.get() {
                Some(_) => self.show_at_once(&shown),
                None => inner.early.push_str(&shown),
            }
            if inner.kept.len() == KEPT {
                inner.kept.pop_front();
            }
            inner.kept.push_back(format!("{stamp} {text}"));
        });
    }

    fn with<T>(&self, work: impl FnOnce(&mut Lines) -> T) -> T {
        // After a panic in another thread, the log can still be used.
        work(&mut self.inner.lock().unwrap_or_else(std::sync::PoisonError::into_inner))
    }
}

impl Subscriber for &'static Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::INFO
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = Line::default();
        event.record(&mut line);
        let mark = match *event.metadata().level() {
            Level::ERROR => "error: ",
            Level::WARN => "warning: ",
            Level::INFO | Level::DEBUG | Level::TRACE => "",
        };
        let mut text: String = format!("{mark}{}{}", line.message, line.fields);
        // Fields may contain text from other machines, so remove terminal escapes.
        text.retain(|c| !c.is_control());
        if text.len() > LONGEST {
            text.truncate(text.floor_char_boundary(LONGEST));
        }
        self.line(&text);
    }

    // Spans are not used.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[derive(Default)]
struct Line {
    message: String,
    fields: String,
}

impl Line {
    fn add(&mut self, field: &Field, value: &dyn std::fmt::Display) {
        // Writing to a String has no error path.
        let _ok = match field.name() {
            "message" => write!(self.message, "{value}"),
            name => write!(self.fields, " {name}={value}"),
        };
    }
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        if value.contains(' ') {
            self.add(field, &format_args!("\"{value}\""))
        } else {
            self.add(field, &value)
        }
    }
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.add(field, &format_args!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    #[test]
    fn every_line_reaches_the_screen_although_the_serial_port_fails() {
        let root = scratch();
        root.write("/sys/class/tty/console/active", b"ttyS0 tty0\n", 0o644).unwrap();
        root.write("/dev/tty0", b"", 0o644).unwrap();
        std::os::unix::fs::symlink("/dev/full", root.path("/dev/ttyS0")).unwrap();
        let log = Log::of_pid_1();
        log.line("early");
        log.attach(root.as_path());
        log.line("late");
        log.with(|_locked| log.show_at_once("panic\n"));
        let screen = std::fs::read_to_string(root.path("/dev/tty0")).unwrap();
        let words: Vec<_> = screen.lines().filter_map(|line| line.rsplit(' ').next()).collect();
        assert_eq!(words, ["early", "late", "panic"]);
    }

    #[test]
    fn the_newest_lines_are_kept_and_escapes_are_not() {
        let log: &'static Log = Box::leak(Box::new(Log::of_pid_1()));
        tracing::subscriber::with_default(log, || {
            for n in 0..100 {
                tracing::info!(n, peer = "a\x1b[2Jb", "line");
            }
            tracing::debug!("not wanted");
        });
        let kept = log.kept();
        assert_eq!(kept.len(), KEPT);
        assert!(kept.last().unwrap().ends_with("line n=99 peer=a[2Jb"), "{:?}", kept.last());
    }
}
