//! `muster rollout`: pauses, resumes and retries upgrades, OS updates and new settings.

use crate::api::rollout::RolloutAction;
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum RolloutCommand {
    /// Let the current upgrade, OS update or new settings reach no further node
    Pause,
    /// Continue what is paused, also on workers that were skipped
    Resume,
    /// Try the settings again that have failed on a node
    Retry,
}

pub(crate) fn run(common: &Common, command: &RolloutCommand) -> Result<(), Failure> {
    let (action, done) = match command {
        RolloutCommand::Pause => (
            RolloutAction::Pause,
            "paused. A node that has begun finishes, unless you run muster node cancel NAME\nhint: muster rollout resume",
        ),
        RolloutCommand::Resume => {
            (RolloutAction::Resume, "resumed. muster status --watch shows the progress")
        }
        RolloutCommand::Retry => (RolloutAction::Retry, "retrying. muster status --watch shows the progress"),
    };
    Client::new(common)?.call(routes::ROLLOUT, &action)?;
    print::note(done);
    Ok(())
}
