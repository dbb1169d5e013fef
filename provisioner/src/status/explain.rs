//! Finds out why a machine did not boot, from its DHCP and TFTP requests and from its agent's reports.

use super::boot_failure::{Diagnosis, boots_disk, diagnose, without_outdated};
use super::describe::Sources;
use super::machine_conditions::hint_for_silence;
use super::timeline;
use crate::api::activity::Activity;
use crate::api::history::Explanation;
use crate::api::status::MachineState;
use crate::config::checked::{Dhcp, Os};
use crate::context::Now;
use crate::machines::boot_table::boot_table;
use crate::machines::error::{MachineError, declared};
use crate::machines::known::machine_row;
use crate::store::events;
use crate::store::rows::{BootTrace, MachineRow};
use muster_protocol::ids::NodeName;

/// What is known about the machine.
#[derive(Debug, Clone, Copy)]
struct BootFacts<'a> {
    name: &'a NodeName,
    os: Os,
    /// It is installed, and gets no boot answer, because its own image is gone.
    boots_disk: bool,
    dhcp: Dhcp,
    trace: Option<&'a BootTrace>,
    row: &'a MachineRow,
    /// Unix milliseconds of the last word of its agent to this process.
    agent: Option<u64>,
    /// What it was told or says itself.
    reasons: &'a [String],
    state: &'a MachineState,
    activity: Option<&'a Activity>,
}

/// Verdict and next steps. There are none if nothing is wrong.
fn infer(facts: &BootFacts<'_>) -> (String, Vec<String>) {
    let step =
        |verdict: &str, next: &[&str]| (verdict.to_string(), next.iter().map(ToString::to_string).collect());
    let heard = facts.agent.unwrap_or(facts.row.last_seen_unix_ms);
    let netboots =
        facts.os == Os::Muster && facts.trace.and_then(timeline::newest).is_some_and(|at| at > heard);
    if facts.activity.is_some_and(Activity::is_removed) && !netboots {
        return ("it was removed".into(), facts.reasons.to_vec());
    }
    if facts.os == Os::Keep && facts.agent.is_none() {
        // Muster does not boot it, so what its firmware asks for says nothing.
        return match facts.row.admitted {
            None => step(
                "it keeps its own OS and is not adopted yet",
                &[
                    &format!("muster adopt {} --ssh USER@HOST adds it to the cluster", facts.name),
                    "os = \"muster\" in cluster.toml would replace its OS instead",
                ],
            ),
            Some(_) => step(
                "it keeps its own OS, and its agent has not reported since the provisioner started",
                &[
                    "is it powered on, and is its cable plugged in?",
                    "`systemctl status muster-agent` on it shows what its agent is doing",
                ],
            ),
        };
    }
    let trace = facts.trace;
    let after_file = trace.and_then(|trace| trace.file_done.as_ref()).map(|done| done.at_unix_ms);
    let spoke = facts.agent.is_some_and(|at| after_file.is_none_or(|file| at >= file));
    let may_be_off = matches!(facts.state, MachineState::Silent | MachineState::Starting);
    if spoke || (facts.agent.is_some() && !may_be_off) {
        let verdict = match (facts.activity, facts.state) {
            (Some(activity), _) => activity.summary(),
            (None, MachineState::Silent) => "its agent has stopped reporting".into(),
            (None, MachineState::Starting) => "it is restarting".into(),
            (None, state) => format!("its agent is reporting: it is {state}"),
        };
        let next = match (facts.reasons, facts.activity) {
            ([], None) => Vec::new(),
            // Scripts take exit code 0 to mean that the node is ready.
            ([], Some(_)) => vec!["wait until this operation has finished".into()],
            (reasons, _) => reasons.to_vec(),
        };
        return (verdict, next);
    }
    let Some(trace) = trace.filter(|trace| **trace != BootTrace::default()) else {
        if facts.row.last_seen_unix_ms > 0 {
            return step(
                "it was known before, but has not been seen since the provisioner started",
                &[&hint_for_silence(facts.name.as_str(), false)],
            );
        }
        return step(
            "no packets were received from its MAC addresses",
            &[
                "is it powered on, is its cable plugged in, and is network boot (PXE) enabled in its firmware?",
                "are its MAC addresses in cluster.toml correct, and applied with `muster apply`? `muster node list --seen` shows other machines that try to boot",
                "DHCP snooping or another VLAN could also hide it",
            ],
        );
    };
    let Diagnosis { verdict, next, .. } = diagnose(facts.name, facts.dhcp, facts.boots_disk, trace);
    (verdict.into(), next)
}

pub fn explain(sources: &Sources<'_>, now: Now, name: &NodeName) -> Result<Explanation, MachineError> {
    let Sources { cx, cluster, observed, .. } = *sources;
    let machine = declared(&cx.config, name)?;
    let view = cx.store.view()?;
    let row = machine_row(&view, name)?;
    let table = boot_table(cx, cluster.record())?;
    let trace = observed.trace(machine, &row).map(|trace| without_outdated(trace, machine, &table));
    let status = sources.status(now)?;
    let part = status.machines.into_iter().find(|part| part.name == name.as_str()).unwrap_or_default();
    let facts = BootFacts {
        name,
        os: machine.os,
        boots_disk: boots_disk(machine, &table),
        dhcp: cx.config.provisioner.dhcp,
        trace: trace.as_ref(),
        row: &row,
        agent: observed.live(name).map(|live| live.heard_unix_ms),
        reasons: part.shown_reasons(),
        state: &part.state,
        activity: part.activity.as_ref(),
    };
    let (mut verdict, next) = infer(&facts);
    // A reinstall may wait for a network boot that fails.
    let change = facts.activity.filter(|activity| !activity.is_removed()).map(Activity::summary);
    if let Some(change) = change.filter(|change| *change != verdict) {
        verdict = format!("{change}; {verdict}");
    }
    let events = events::of(&view, name.as_str())?;
    let needs_attention = Some(!next.is_empty());
    let next = if next.is_empty() { vec![Explanation::NOTHING_MISSING.into()] } else { next };
    Ok(Explanation { name: name.to_string(), verdict, next, events, needs_attention })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::boot::answer::IgnoreReason;
    use crate::store::rows::FileDone;
    use muster_protocol::ids::Arch;

    fn verdict(trace: BootTrace) -> String {
        told(Os::Muster, false, &trace)
    }

    fn told(os: Os, boots_disk: bool, trace: &BootTrace) -> String {
        let (row, name) = (MachineRow::default(), "dgx-spark-1".parse().unwrap());
        let facts = BootFacts {
            name: &name,
            os,
            boots_disk,
            dhcp: Dhcp::Proxy,
            trace: Some(trace),
            row: &row,
            agent: None,
            reasons: &[],
            state: &MachineState::Unseen,
            activity: None,
        };
        let (verdict, next) = infer(&facts);
        format!("{verdict} | {}", next.join(" | "))
    }

    #[test]
    fn a_machine_that_keeps_its_system_is_to_be_adopted_whatever_its_firmware_asks_for() {
        let discover = BootTrace { discover: Some(1), ..BootTrace::default() };
        let text = told(Os::Keep, false, &discover);
        assert!(text.contains("muster adopt dgx-spark-1 --ssh USER@HOST"), "{text}");
        let text = told(Os::Muster, true, &discover);
        assert!(text.contains("muster node reinstall dgx-spark-1"), "{text}");
    }

    #[test]
    fn a_missing_boot_image_is_named_with_the_command_that_makes_it() {
        let why = IgnoreReason::NoImage(Arch::X86_64).to_string();
        let trace = BootTrace { discover: Some(1), ignored: [(why, 4)].into(), ..BootTrace::default() };
        let text = verdict(trace);
        assert!(text.ends_with("| there is no boot image for x86_64 (hint: muster image build)"), "{text}");
    }

    #[test]
    fn each_furthest_point_has_its_own_reason() {
        let discover = BootTrace { discover: Some(1), ..BootTrace::default() };
        let offer = BootTrace { offer: Some(2), ..discover.clone() };
        let ack = BootTrace { request_4011: Some(3), ack_4011: Some(4), ..offer.clone() };
        let done = FileDone { at_unix_ms: 9, name: "boot".into(), bytes: 1, ms: 5 };
        let sent = BootTrace { file_start: Some(5), file_done: Some(done), ..ack.clone() };
        let spoke = BootTrace { hello: Some(10), ..sent.clone() };
        let refused = BootTrace { file_failed: Some((5, "x.efi: why".into())), ..ack.clone() };
        for (trace, word) in [
            (refused, "it requested a boot file but did not receive it | x.efi: why"),
            (BootTrace::default(), "no packets were received"),
            (discover, "snooping"),
            (offer, "4011/udp"),
            (ack, "69/udp"),
            (sent, "Secure Boot"),
            (spoke, "stopped responding"),
        ] {
            let text = verdict(trace);
            assert!(text.contains(word), "{word}: {text}");
        }
    }
}
