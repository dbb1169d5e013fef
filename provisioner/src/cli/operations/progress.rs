//! For commands that wait: asks the provisioner again and again, and shows what has changed.

use crate::api::node::{CommandPart, CommandState};
use crate::api::routes;
use crate::api::status::ClusterStatus;
use crate::cli::clients::provisioner::{Client, REQUEST_TIMEOUT};
use crate::cli::clock::pause;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::interrupt::explain_on_interrupt;
use crate::cli::terminal::print;
use crate::cli::terminal::prompt_time::time_at_prompts;
use crate::status::machine_conditions::add_missing_conditions;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::NodeName;
use std::ops::ControlFlow;
use std::time::Instant;

/// Calls `look` until it breaks with the last line, and prints each line that differs from the one before. The work does not
/// depend on this command. After Ctrl-C or `timeout_s`, it prints `continues`: what goes on, and a hint on how to cancel it.
pub(crate) fn wait(
    timeout_s: u64,
    continues: &str,
    mut look: impl FnMut() -> Result<ControlFlow<String, String>, Failure>,
) -> Result<(), Failure> {
    let (began, _interrupt) = (Instant::now(), explain_on_interrupt(continues.into()));
    let asked_before = time_at_prompts();
    let waited = || began.elapsed().saturating_sub(time_at_prompts() - asked_before);
    let mut shown = String::new();
    loop {
        match look()? {
            ControlFlow::Break(last) => {
                print::note(&last);
                return Ok(());
            }
            ControlFlow::Continue(_) if waited().as_secs() >= timeout_s => {
                let late = format!("not done after {timeout_s} s (--timeout); {continues}");
                return Err(Code::TimedOut.because(late));
            }
            ControlFlow::Continue(line) if line != shown => {
                print::note(&line);
                shown = line;
            }
            ControlFlow::Continue(_) => {}
        }
        pause();
    }
}

pub(crate) const AWAY: &str = "the provisioner does not answer (hint: is `muster serve` running?)";

/// `None` while the provisioner does not answer. One that restarts continues its changes.
pub(crate) fn status_unless_away(client: &mut Client) -> Result<Option<ClusterStatus>, Failure> {
    match client.call_within(&routes::STATUS, &(), REQUEST_TIMEOUT) {
        Err(failure) if failure.is_transient() => Ok(None),
        Err(failure) => Err(failure),
        Ok(mut status) => {
            status.machines.iter_mut().for_each(add_missing_conditions);
            Ok(Some(status))
        }
    }
}

/// A provisioner that restarts keeps its commands.
pub(crate) fn read_command(client: &mut Client, number: &str) -> Result<CommandPart, Failure> {
    match client.get(routes::COMMAND.at(number)) {
        Err(failure) if failure.is_transient() => {
            Ok(CommandPart { state: CommandState::Pending, text: AWAY.into() })
        }
        answer => answer,
    }
}

pub(crate) fn judge_command(
    name: &NodeName,
    what: &str,
    part: CommandPart,
) -> Result<ControlFlow<String, String>, Failure> {
    let text = print::clean_lines(&part.text);
    match part.state {
        CommandState::Pending if text.is_empty() => Ok(ControlFlow::Continue(format!("{name}: waiting for the {what}"))),
        CommandState::Pending => Ok(ControlFlow::Continue(format!("{name}: {text}"))),
        CommandState::Unanswered => Err(Code::TimedOut.because(format!(
            "the {what} of {name} was not answered in time\nhint: muster cluster status shows whether the servers are healthy"
        ))),
        CommandState::Done => Ok(ControlFlow::Break(text)),
        CommandState::Failed => Err(Code::Failed.because(Hinted::of_line(&text).two_lines())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_at_its_timeout_and_says_what_continues() {
        let look = || Ok(ControlFlow::Continue("evicting pods".into()));
        let failure = wait(0, "the drain continues\nhint: cancel it", look).unwrap_err();
        assert_eq!(failure.code, Code::TimedOut);
        assert!(failure.into_error().to_string().ends_with("the drain continues\nhint: cancel it"));
        wait(0, "", || Ok(ControlFlow::Break("done".into()))).expect("what is done is not late");
    }
}
