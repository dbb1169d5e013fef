//! Says on Ctrl-C what continues without this command, and how to cancel it.

use super::print;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use std::sync::atomic::{AtomicPtr, Ordering};

/// What shells report for a program that SIGINT has ended.
const INTERRUPTED: i32 = 130;

/// Null, or a text that is never freed: the handler may still read it on another thread.
static TEXT: AtomicPtr<String> = AtomicPtr::new(std::ptr::null_mut());

/// Dropping it restores what SIGINT did before.
#[must_use = "the text is only printed while the guard lives"]
pub(crate) struct Guard {
    text_before: *mut String,
    action_before: Option<SigAction>,
}

/// Until the guard is dropped, SIGINT prints `text` to stderr and exits with 130. No destructors run then.
pub(crate) fn explain_on_interrupt(text: String) -> Guard {
    // The terminal has echoed `^C` without a line break.
    let text = Box::new(format!("\ninterrupted: {}\n", print::clean_lines(&text)));
    let text_before = TEXT.swap(Box::into_raw(text), Ordering::SeqCst);
    let action_before = set(&SigAction::new(SigHandler::Handler(explain), SaFlags::empty(), SigSet::empty()));
    // A script's background job ignores the Ctrl-C that is meant for the foreground.
    if let Some(ignore) = action_before.filter(|action| matches!(action.handler(), SigHandler::SigIgn)) {
        set(&ignore);
    }
    Guard { text_before, action_before }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(action) = &self.action_before {
            set(action);
        }
        TEXT.store(self.text_before, Ordering::SeqCst);
    }
}

/// Returns the previous action.
fn set(action: &SigAction) -> Option<SigAction> {
    // SAFETY: the action is `explain`, which is async-signal-safe, or one that was installed before.
    unsafe { sigaction(Signal::SIGINT, action) }.ok()
}

extern "C" fn explain(_signal: libc::c_int) {
    // SAFETY: a text is never changed or freed, and `write` and `_exit` are async-signal-safe.
    unsafe {
        if let Some(text) = TEXT.load(Ordering::SeqCst).as_ref() {
            libc::write(libc::STDERR_FILENO, text.as_ptr().cast(), text.len());
        }
        libc::_exit(INTERRUPTED);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::operations::progress;
    use nix::sys::signal::raise;
    use std::ops::ControlFlow::Break;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    const CASE: &str = "MUSTER_TEST_INTERRUPT";

    /// Runs itself again for each case, because the signal ends the process.
    #[test]
    fn ctrl_c_during_a_wait_says_what_continues_and_exits_with_130() {
        if let Ok(case) = std::env::var(CASE) {
            let handler = if case == "ignored" { SigHandler::SigIgn } else { SigHandler::SigDfl };
            set(&SigAction::new(handler, SaFlags::empty(), SigSet::empty()));
            let look = || {
                if case != "after" {
                    raise(Signal::SIGINT).unwrap();
                }
                Ok(Break(String::new()))
            };
            progress::wait(60, "the work continues\nhint: cancel it", look).unwrap();
            return raise(Signal::SIGINT).unwrap();
        }
        let run = |case| {
            let mut test = Command::new(std::env::current_exe().unwrap());
            let done = test.arg("ctrl_c_during_a_wait").env(CASE, case).output().unwrap();
            (
                done.status.code(),
                done.status.signal(),
                String::from_utf8_lossy(&done.stderr).trim().to_owned(),
            )
        };
        assert_eq!(
            run("during"),
            (Some(130), None, "interrupted: the work continues\nhint: cancel it".into())
        );
        assert_eq!(run("after"), (None, Some(libc::SIGINT), String::new()));
        assert_eq!(run("ignored"), (Some(0), None, String::new()));
    }
}
