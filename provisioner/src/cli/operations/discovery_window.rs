//! Extends the discovery window for an operator who is answering, and finds the machines again after it has closed.
//!
//! An unattended prompt does not keep the window open, because every PC on the LAN that netboots would wait in it.

use crate::api::admission::OpenWindow;
use crate::api::discovery::DiscoveredMachine;
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::clock::now_unix_ms;
use crate::cli::terminal::ask::{confirm_fingerprint, poll_line, question};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use muster_protocol::ids::{Mac, NodeName};

pub(crate) const DISCOVERY_WINDOW: OpenWindow = OpenWindow { minutes: 30 };
/// Most answers need less time than this.
const EXTEND_BELOW_MS: u64 = 15 * 60_000;

/// Keeps an open discovery window from closing while the operator answers.
pub(crate) fn extend_window(client: &mut Client) -> Result<(), Failure> {
    let until = client.get(routes::STATUS)?.discovery.until_unix_ms;
    if until.is_some_and(|until| until < now_unix_ms() + EXTEND_BELOW_MS) {
        client.call(routes::OPEN_DISCOVERY, &DISCOVERY_WINDOW)?;
    }
    Ok(())
}

/// For a window that has closed. Returns whether a new one is open.
pub(crate) fn offer_another_window(client: &mut Client) -> Result<bool, Failure> {
    print::note("The discovery window has closed, so the machines in it have restarted.");
    let opens = question("Open another one for 30 minutes?", "muster discovery open").yes_or_no(true)?;
    if opens {
        client.call(routes::OPEN_DISCOVERY, &DISCOVERY_WINDOW)?;
    }
    Ok(opens)
}

/// Waits until these machines, which have stopped waiting, boot again. Each then has a new key. Returns those whose
/// key the operator confirms.
pub(crate) fn recall_machines(
    client: &mut Client,
    absent: &[(&NodeName, &[Mac])],
) -> Result<Vec<(NodeName, DiscoveredMachine)>, Failure> {
    let is_open =
        |client: &mut Client| client.get(routes::STATUS).map(|it| it.discovery.until_unix_ms.is_some());
    let names = Vec::from_iter(absent.iter().map(|(name, _)| name.as_str())).join(", ");
    print::note(&format!("No longer waiting: {names}. Your answers are kept."));
    if is_open(client)? {
        client.call(routes::RETRY_DISCOVERY, &DISCOVERY_WINDOW)?;
    }
    let mut instruction =
        Some("Let them boot from the network again, or press Enter to continue without them.");
    let mut missing = absent.to_vec();
    let mut returned = Vec::new();
    let mut seen_keys = Vec::new();
    loop {
        for found in client.get(routes::DISCOVERED)? {
            let at = missing.iter().position(|(_, macs)| is_same_machine(macs, &found));
            let Some(at) = at.filter(|_| !seen_keys.contains(&found.key)) else { continue };
            seen_keys.push(found.key);
            if confirm_fingerprint(missing[at].0, found.key, "")? {
                returned.push((missing.remove(at).0.clone(), found));
            }
        }
        if missing.is_empty() || !(is_open(client)? || offer_another_window(client)?) {
            return Ok(returned);
        }
        instruction.take().into_iter().for_each(print::note);
        if poll_line()?.is_some() {
            return Ok(returned);
        }
    }
}

/// The port that a machine has booted from is listed first, so the order can change.
pub(super) fn is_same_machine(macs: &[Mac], found: &DiscoveredMachine) -> bool {
    macs.len() == found.macs.len() && macs.iter().all(|mac| found.macs.contains(mac))
}
