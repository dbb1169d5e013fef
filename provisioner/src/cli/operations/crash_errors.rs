//! Shows an administrator the errors with which k3s exits. They come straight from the node's journal, because the status
//! also reaches readers and chats.

use crate::api::status::MachinePart;
use crate::bundle::redact;
use crate::cli::clients::credential::Credential;
use crate::cli::clients::{lan, new_runtime};
use crate::cli::options::Common;
use crate::cli::terminal::{print, wrap};
use muster_protocol::condition::ConditionCode;
use muster_protocol::k3s::crash_log::{SEARCHED_LINES, find_errors};
use serde_json::Value;

/// If more nodes crash, they usually share one error.
const MAX_NODES: usize = 3;

/// Lines to print below the machines' conditions. A node that refuses or does not answer adds none.
pub(crate) fn describe_crashes(common: &Common, machines: &[MachinePart]) -> String {
    let mut text = String::new();
    for machine in machines.iter().filter(|it| it.conditions.has(ConditionCode::K3sCrashing)).take(MAX_NODES)
    {
        let log = read_k3s_log(common, &machine.name).unwrap_or_default();
        for error in find_errors(log.iter().map(String::as_str)) {
            let line =
                format!("{}: k3s has logged: {:.400}", machine.name, print::clean(&redact::text(error)));
            text.push_str(&wrap::message(&line));
        }
    }
    text
}

fn read_k3s_log(common: &Common, name: &str) -> Option<Vec<String>> {
    let credential = Credential::load(common).ok()?;
    let roster = credential.roster()?;
    let mut http = lan::connect(&credential, roster.nodes.iter().find(|it| it.name.as_str() == name)).ok()?;
    let path = format!("/journal/k3s?lines={SEARCHED_LINES}");
    let response = new_runtime().ok()?.block_on(http.get(&path, lan::FULL)).ok()?;
    let entries = response.body.split(|byte| *byte == b'\n').flat_map(serde_json::from_slice::<Value>);
    Some(entries.filter_map(|entry| Some(entry["MESSAGE"].as_str()?.to_owned())).collect())
}
