//! Counts the states, conditions, waits, refusals and routes that this thread's runs have reached.

use muster::api::status::ClusterStatus;
use muster::cluster::reasons::{Refusal, Wait};
use muster_protocol::condition::ConditionCode;
use muster_protocol::status::State;
use std::cell::RefCell;
use std::collections::BTreeMap;

thread_local! {
    static COUNTS: RefCell<BTreeMap<&'static str, BTreeMap<String, u64>>> = RefCell::default();
}

pub(super) fn count(kind: &'static str, name: &str) {
    COUNTS.with_borrow_mut(|all| *all.entry(kind).or_default().entry(name.into()).or_default() += 1);
}

pub(crate) fn list_reached(kind: &str) -> BTreeMap<String, u64> {
    COUNTS.with_borrow(|all| all.get(kind).cloned().unwrap_or_default())
}

pub(super) fn count_status(status: &ClusterStatus) {
    status.machines.iter().for_each(|machine| count("state", &machine.state.to_string()));
    let lists = status.machines.iter().map(|machine| &machine.conditions).chain([&status.cluster.conditions]);
    lists.flat_map(|list| list.iter()).for_each(|it| count("condition", it.known_code().word()));
}

pub(super) fn count_wait(wait: &Wait) {
    count("wait", format!("{wait:?}").split('(').next().unwrap());
    if let Wait::Upgrade(_, cause) | Wait::System(_, cause) = wait {
        count_wait(cause);
    }
}

/// Only text comes through the API, so a refusal is recognised by the fixed parts of its format.
pub(super) fn count_refusal(text: &str) {
    count_text("refusal", Refusal::TEMPLATES, text);
    count_text("wait", Wait::TEMPLATES, text);
}

fn count_text(kind: &'static str, templates: &[(&str, &str)], text: &str) {
    for (name, template) in templates {
        let parts = || template.split(['{', '}']).step_by(2);
        if parts().any(|part| part.len() > 10) && parts().all(|part| text.contains(part)) {
            count(kind, name);
        }
    }
}

pub(crate) fn summarise() -> String {
    let names =
        |templates: &[(&'static str, &str)]| templates.iter().map(|(name, _)| *name).collect::<Vec<_>>();
    let states = State::ALL.iter().map(|it| it.word()).chain(["unseen", "starting", "silent"]);
    let kinds = [
        ("state", states.collect()),
        ("condition", ConditionCode::ALL.iter().map(|it| it.word()).collect()),
        ("wait", names(Wait::TEMPLATES)),
        ("refusal", names(Refusal::TEMPLATES)),
    ];
    let lines = kinds.map(|(kind, all)| {
        let reached = list_reached(kind);
        let never: Vec<&str> = all.iter().copied().filter(|name| !reached.contains_key(*name)).collect();
        format!(
            "{kind}s: {} of {} reached: {reached:?}\n  never: {}",
            all.len() - never.len(),
            all.len(),
            never.join(", ")
        )
    });
    lines.join("\n")
}
