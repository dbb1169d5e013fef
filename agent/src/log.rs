//! The log. PID 1 writes to the kernel's log and every console, the node service to stderr.
//!
//! Each event is one plain line. The last lines are kept in memory, so that a failed boot can report them.

use crate::console;
use std::collections::VecDeque;
use std::fmt::Write as _;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::Mutex;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// How many lines are kept for a report.
const KEPT: usize = 60;
/// The maximum length of a line, which may contain text from other machines.
const LONGEST: usize = 600;

/// The log of this process.
pub struct Log {
    inner: Mutex<Outputs>,
}

struct Outputs {
    kmsg: Option<File>,
    consoles: Vec<File>,
    stderr: bool,
    stamped: bool,
    kept: VecDeque<String>,
}

impl Log {
    /// A log for a service or a command, on stderr. journald adds the time.
    pub fn to_stderr() -> Self {
        Self::new(false)
    }

    /// A log for PID 1, on stderr with time stamps until [`Self::attach`] opens the consoles.
    pub fn of_pid_1() -> Self {
        Self::new(true)
    }

    /// Opens the kernel's log and all consoles, once `/dev` is mounted.
    /// stderr is used only if there is no console.
    pub fn attach(&self, root: &Path) {
        let kmsg = File::options().write(true).open(root.join("dev/kmsg")).ok();
        let consoles = console::open_all(root);
        self.with(|inner| {
            inner.stderr = consoles.is_empty();
            inner.kmsg = kmsg;
            inner.consoles = consoles;
        });
    }

    fn new(stamped: bool) -> Self {
        let inner =
            Outputs { kmsg: None, consoles: Vec::new(), stderr: true, stamped, kept: VecDeque::new() };
        Self { inner: Mutex::new(inner) }
    }

    /// Makes this the log of the process.
    pub fn install(self) -> &'static Self {
        let log: &'static Self = Box::leak(Box::new(self));
        // This fails if there is a log already. That is a bug, and the first log stays.
        if tracing::subscriber::set_global_default(log).is_err() {
            log.line("bug: a second log was started");
        }
        log
    }

    /// The newest lines, oldest first.
    pub fn kept(&self) -> Vec<String> {
        self.with(|inner| inner.kept.iter().cloned().collect())
    }

    /// Shows text on all consoles without changes.
    pub fn show(&self, text: &str) {
        self.with(|inner| {
            for console in &inner.consoles {
                console::write(console, text.replace('\n', "\r\n").as_bytes());
            }
            if inner.stderr {
                eprint!("{text}");
            }
        });
    }

    fn line(&self, text: &str) {
        let stamp = console::time_stamp();
        self.with(|inner| {
            if let Some(kmsg) = &mut inner.kmsg {
                // 15 means facility "user", level "debug". The kernel keeps such lines, but does not print
                // them on the consoles, which get them below.
                // If the kernel drops a line, the consoles still have it.
                let _lost = kmsg.write_all(format!("<15>muster: {text}\n").as_bytes());
            }
            for console in &inner.consoles {
                console::write(console, format!("{stamp} muster: {text}\r\n").as_bytes());
            }
            match (inner.stderr, inner.stamped) {
                (true, true) => eprintln!("{stamp} muster: {text}"),
                (true, false) => eprintln!("{text}"),
                (false, _) => {}
            }
            if inner.kept.len() == KEPT {
                inner.kept.pop_front();
            }
            inner.kept.push_back(format!("{stamp} {text}"));
        });
    }

    fn with<T>(&self, work: impl FnOnce(&mut Outputs) -> T) -> T {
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

    #[test]
    fn the_newest_lines_are_kept_and_escapes_are_not() {
        let log: &'static Log = Box::leak(Box::new(Log::to_stderr()));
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
