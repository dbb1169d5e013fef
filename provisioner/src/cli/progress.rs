//! For commands that wait: asks the provisioner again and again, and shows what has changed.

use super::client::Client;
use super::exit::Failure;
use super::print;
use crate::api::routes;
use crate::api::status::ClusterStatus;
use std::ops::ControlFlow;
use std::time::Duration;

const EVERY: Duration = Duration::from_secs(1);

#[expect(
    clippy::disallowed_methods,
    reason = "the provisioner is asked again; there is no event to wait for"
)]
pub(super) fn pause() {
    std::thread::sleep(EVERY);
}

/// Calls `look` until it breaks with the last line, and prints each line that differs from the one before.
pub(super) fn show(
    mut look: impl FnMut() -> Result<ControlFlow<String, String>, Failure>,
) -> Result<(), Failure> {
    let mut shown = String::new();
    loop {
        match look()? {
            ControlFlow::Break(last) => {
                print::note(&last);
                return Ok(());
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

pub(super) const AWAY: &str = "the provisioner does not answer (hint: is `muster serve` running?)";

/// `None` while the provisioner does not answer. One that restarts continues its changes.
pub(super) fn status_unless_away(client: &mut Client) -> Result<Option<ClusterStatus>, Failure> {
    match client.get(routes::STATUS) {
        Err(failure) if failure.is_transient() => Ok(None),
        answer => answer.map(Some),
    }
}
