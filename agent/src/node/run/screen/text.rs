//! Renders the status of an installed node as a text box. Pure.

use crate::console::{FIELD, frame, wrap};
use muster_protocol::condition::{Condition, Severity};
use muster_protocol::hint::Hinted;
use muster_protocol::manifest::Manifest;
use muster_protocol::status::{State, Status};

/// The most lines inside the box. With its two rules, that leaves four of 25 rows for other messages.
const LINES: usize = 19;
/// The most lines for the next step, and for the stand-ins.
const NEXT_LINES: usize = 4;
const STAND_IN_LINES: usize = 2;

/// What the consoles show: lines of printable ASCII.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::node::run) struct Page {
    pub(super) state: String,
    pub(super) text: String,
}

type Line = (&'static str, String);

impl Page {
    /// State and conditions are those that `muster status` gets from this node.
    pub(in crate::node::run) fn of_node(manifest: &Manifest, status: &Status) -> Self {
        let state = status.state.to_string().to_ascii_uppercase();
        let conditions = Vec::from_iter(status.conditions());

        let head = [heading(manifest), field("state", &state, 1)].concat();
        let next = next_step(manifest, status, &conditions).map(|next| field("next step", &next, NEXT_LINES));
        let tail = [next.unwrap_or_default(), details(manifest, status)].concat();
        let room = LINES.saturating_sub(head.len() + tail.len());
        Self { state, text: frame(&[head, condition_lines(&conditions, room), tail].concat()) }
    }

    /// Replaces the last status, which nobody keeps up to date any more.
    pub(in crate::node::run) fn of_stopped_agent(manifest: &Manifest) -> Self {
        let lines = [
            heading(manifest),
            field("state", "STOPPED", 1),
            field("reason", "the machine is shutting down, or its agent was stopped", 1),
        ];
        Self { state: "STOPPED".into(), text: frame(&lines.concat()) }
    }

    /// The node service cannot start. `error` may have a hint in brackets.
    pub(in crate::node::run) fn of_failed_agent(error: &str) -> Self {
        let Hinted { message, hint } = Hinted::of_line(error);
        let next = hint.as_deref().unwrap_or("log in with ssh and run journalctl -u muster-agent");
        let lines = [
            field("MUSTER", "the agent cannot start", 1),
            field("state", "FAILED", 1),
            field("reason", &message, 8),
            field("next step", next, NEXT_LINES),
        ];
        Self { state: "FAILED".into(), text: frame(&lines.concat()) }
    }
}

fn heading(manifest: &Manifest) -> Vec<Line> {
    let cluster = field("MUSTER", &format!("cluster {}", manifest.cluster_name), 1);
    [cluster, field("node", &format!("{} ({})", manifest.node, manifest.role), 2)].concat()
}

/// The first hint. Without one, the command that shows more.
fn next_step(manifest: &Manifest, status: &Status, conditions: &[Condition]) -> Option<String> {
    let hint = conditions.iter().find_map(|condition| condition.hint.clone());
    let show = format!("run `muster node show {}` on the provisioner", manifest.node);
    let is_starting = status.state == State::Installed || status.state == State::Joining;
    let otherwise =
        if is_starting { format!("wait; if this lasts more than a few minutes, {show}") } else { show };
    hint.or((!conditions.is_empty()).then_some(otherwise))
}

/// As many conditions as fit into `room` lines. The first one is cut if it is too long.
fn condition_lines(conditions: &[Condition], room: usize) -> Vec<Line> {
    let mut lines = Vec::new();
    for (at, condition) in conditions.iter().enumerate() {
        let name = match condition.severity {
            Severity::Blocking | Severity::Progress => "reason",
            Severity::Warning => "warning",
            Severity::Info => "note",
        };
        let is_last = at + 1 == conditions.len();
        let free = room.saturating_sub(lines.len() + usize::from(!is_last));
        let whole = field(name, &condition.message, usize::MAX);
        if at > 0 && whole.len() > free {
            lines.push(("", format!("and {} more: see `muster status`", conditions.len() - at)));
            break;
        }
        lines.extend(field(name, &condition.message, free));
    }
    lines
}

fn details(manifest: &Manifest, status: &Status) -> Vec<Line> {
    let address = status.address.map_or("none".into(), |address| address.to_string());
    let k3s = status.evidence.k3s.as_ref().map_or("not started yet", |k3s| &k3s.version);
    let no_kata = if manifest.kata.is_some() { "not installed yet" } else { "not used" };
    let kata = status.evidence.kata.as_ref().map_or(no_kata, |kata| &kata.version);
    let mut lines = [
        field("address", &address, 1),
        field("fingerprint", &status.key.to_string(), 1),
        field("OS image", &os_image(status), 1),
        field("agent", &format!("{}, kernel {}", status.agent_version, status.kernel), 1),
        field("k3s", k3s, 1),
        field("Kata", kata, 1),
    ]
    .concat();
    if !status.stand_ins.is_empty() {
        lines.extend(field("stand-in", &status.stand_ins.join("; "), STAND_IN_LINES));
    }
    lines
}

/// Disks of the first release know only the digest of their image.
fn os_image(status: &Status) -> String {
    let systems = status.systems.as_ref();
    let version = systems.and_then(|systems| systems.running.version.clone());
    let digest = status.image.map(|image| image.to_string().chars().take(12).collect());
    let trial = if systems.is_some_and(|systems| systems.on_trial) { " (trial boot)" } else { "" };
    format!("{}{trial}", version.or(digest).as_deref().unwrap_or("unknown"))
}

/// A name and its value in at most `most` lines. A value that was cut ends with three dots.
fn field(name: &'static str, value: &str, most: usize) -> Vec<Line> {
    let mut pieces = wrap(value, FIELD);
    if pieces.len() > most {
        pieces.truncate(most);
        if let Some(last) = pieces.last_mut() {
            last.truncate(FIELD - 3);
            last.push_str("...");
        }
    }
    let names = std::iter::once(name).chain(std::iter::repeat(""));
    names.zip(pieces).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, a_kata, a_ready_worker, a_status};
    use muster_protocol::ids::Digest;
    use muster_protocol::ready::{check_readiness, decide_state};
    use muster_protocol::status::Evidence;
    use muster_protocol::system::{SystemId, SystemSeen, SystemsSeen};
    use proptest::prelude::*;

    /// A worker after `change`, with the state and the reasons of the ready decision.
    fn worker(was_ready: bool, change: impl FnOnce(&mut Evidence)) -> Status {
        let mut evidence =
            Evidence { k3s: a_status(4).evidence.k3s, kata: Some(a_kata()), ..a_ready_worker() };
        change(&mut evidence);
        let failed = check_readiness(&Cluster::new().manifest(4), &evidence);
        let id = SystemId { image: Digest([0xab; 32]), uki: Digest([2; 32]) };
        let running = SystemSeen { id, version: Some("debian-13.2".into()), built_at: None };
        Status {
            state: decide_state(&failed, was_ready).into(),
            reasons: failed.to_lines(),
            evidence,
            agent_version: "0.1.0".into(),
            kernel: "6.12.48+deb13-amd64".into(),
            image: Some(id.image),
            systems: Some(SystemsSeen { running, on_trial: false, other: None, keeps_boot_image: None }),
            stand_ins: vec![],
            ..a_status(4)
        }
    }

    /// `MUSTER_BLESS=1` updates the files in `tests/fixtures/screen`.
    #[test]
    fn each_page_is_as_recorded() {
        let manifest = Cluster::new().manifest(4);
        let page = |status: Status| Page::of_node(&manifest, &status);
        let mut on_trial = worker(false, |evidence| evidence.balancer = None);
        on_trial.systems.as_mut().unwrap().on_trial = true;
        let mut crowded = worker(false, |evidence| *evidence = Evidence::default());
        let refused = "k3s cannot start: found a datastore that Muster did not create \x1b[2J(hint: is text)";
        crowded.reasons.insert(0, format!("{refused} (hint: muster node reinstall mini-pc-4 erases it)"));
        crowded.reasons.extend((1..=9).map(|n| format!("reason {n}")));
        (crowded.address, crowded.systems, crowded.stand_ins) = (None, None, vec!["k3s: stand-in".into()]);
        for (name, page) in [
            ("ready", page(worker(true, |_| {}))),
            ("joining", page(on_trial)),
            ("degraded", page(worker(true, |evidence| evidence.node.as_mut().unwrap().ready = false))),
            ("crowded", page(crowded)),
            ("stopped", Page::of_stopped_agent(&manifest)),
            ("failed", Page::of_failed_agent("the manifest is damaged (hint: muster node reinstall NAME)")),
        ] {
            let recorded = format!("{}/tests/fixtures/screen/{name}.txt", env!("CARGO_MANIFEST_DIR"));
            if std::env::var_os("MUSTER_BLESS").is_some() {
                std::fs::write(&recorded, &page.text).unwrap();
            }
            assert_eq!(page.text, std::fs::read_to_string(&recorded).unwrap(), "{name}");
        }
    }

    proptest! {
        #[test]
        fn any_text_fits_the_screen_and_has_no_control_characters(
            reasons in proptest::collection::vec("[a-c \x1b\n\u{9b}ä]{0,400}( \\(hint: [a \x07]{0,400}\\))?", 1..12),
            version in "[a \x1b\r]{0,200}",
        ) {
            let mut status = worker(true, |evidence| evidence.k3s.as_mut().unwrap().version = version.clone());
            (status.reasons, status.stand_ins) = (reasons, vec![version]);
            let manifest = Manifest { node: "n".repeat(40).parse().unwrap(), ..Cluster::new().manifest(4) };
            let text = Page::of_node(&manifest, &status).text;
            prop_assert!(text.lines().count() <= 21, "{text}");
            prop_assert!(["| warning", "| next step", "| Kata"].iter().all(|name| text.contains(name)), "{text}");
            for line in text.lines() {
                prop_assert!(line.len() == 76 && line.bytes().all(|c| c == b' ' || c.is_ascii_graphic()), "{line}");
            }
        }
    }
}
