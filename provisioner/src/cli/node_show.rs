//! `muster node show`: shows one machine. If the provisioner does not answer, the machine's agent is asked.

use super::client::Client;
use super::exit::Failure;
use super::{Common, Output, plan, print, status};
use crate::api::activity::Activity;
use crate::api::change::ChangePart;
use crate::api::history::StageRow;
use crate::api::install::PlanPart;
use crate::api::routes;
use crate::api::status::MachinePart;
use crate::api::usage::UsagePart;
use clap::Args;
use muster_protocol::ids::NodeName;

#[derive(Debug, Args)]
pub(super) struct ShowArgs {
    name: NodeName,
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
    /// Also show how long each boot stage took
    #[arg(short, long)]
    verbose: bool,
}

pub(super) fn run(common: &Common, args: &ShowArgs) -> Result<(), Failure> {
    let ask = |mut client: Client| -> Result<(MachinePart, Vec<PlanPart>), Failure> {
        Ok((client.machine(&args.name)?, client.get(routes::PLAN)?))
    };
    let (machine, plans) = match Client::new(common).and_then(ask) {
        Err(failure) if failure.is_transient() => {
            let machine = status::machine_on_lan(common, &args.name, failure)?;
            print::note("note: the provisioner does not answer, so this is only what the node reports");
            (machine, Vec::new())
        }
        answer => answer?,
    };
    if args.output == Output::Json {
        return Ok(print::json(&machine)?);
    }
    let plan = plans.iter().find(|plan| plan.name == args.name.as_str());
    Ok(print::out(&details(&machine, plan, args.verbose))?)
}

pub(super) fn state(machine: &MachinePart) -> String {
    machine.activity.as_ref().map_or_else(|| machine.state.to_string(), Activity::summary)
}

fn details(machine: &MachinePart, plan: Option<&PlanPart>, verbose: bool) -> String {
    let or = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".into());
    let mut rows = vec![
        ["state".to_string(), state(machine)],
        ["role".into(), or(&machine.role.as_ref().map(ToString::to_string))],
        [
            "class".into(),
            format!(
                "{} ({})",
                or(&machine.class.declared),
                or(&machine.class.fit.as_ref().map(ToString::to_string))
            ),
        ],
        ["address".into(), or(&machine.address)],
        ["key".into(), or(&machine.key)],
        ["agent".into(), or(&machine.versions.agent)],
        ["kernel".into(), or(&machine.versions.kernel)],
        ["k3s".into(), or(&machine.versions.k3s)],
        ["kata".into(), or(&machine.versions.kata)],
    ];
    if machine.cordoned == Some(true) {
        rows.push(["cordoned".into(), "yes: no new pods start on it".into()]);
    }
    if let Some(system) = &machine.system {
        rows.push(["OS image".into(), system.describe()]);
        rows.extend(system.previous.iter().map(|previous| ["previous OS image".into(), previous.clone()]));
    }
    rows.extend(usage_rows(&machine.usage));
    rows.extend(machine.gpu.iter().map(|gpu| ["gpu".into(), gpu.clone()]));
    rows.extend(
        machine
            .order
            .iter()
            .map(|order| ["order".into(), format!("{} {} ({})", order.number, order.state, order.disk)]),
    );
    rows.extend(machine.shown_reasons().iter().map(|reason| ["reason".into(), reason.clone()]));
    // If a change is stuck, its symptoms may tell why.
    if !machine.is_removed() && !machine.shown_reasons().is_empty() {
        let phase = machine.change.as_ref().map(ChangePart::reason);
        let is_new =
            |reason: &&String| Some(*reason) != phase.as_ref() && !machine.shown_reasons().contains(reason);
        rows.extend(machine.reasons.iter().filter(is_new).map(|reason| ["reported".into(), reason.clone()]));
    }
    rows.extend(machine.warnings.iter().map(|warning| ["warning".into(), warning.clone()]));
    rows.extend(
        machine
            .pending
            .iter()
            .map(|pending| ["pending".into(), format!("{} from {}", pending.key, pending.mac)]),
    );
    rows.extend(machine.stand_ins.iter().map(|what| ["stand-in".into(), what.clone()]));
    let rows: Vec<Vec<String>> = rows.into_iter().map(Vec::from).collect();
    let mut text = print::table(&["NAME", &print::clean(&machine.name)], &rows);
    if let Some(plan) = plan {
        text.push_str(&format!("\n{}", plan::text(plan)));
    }
    if verbose && !machine.stages.is_empty() {
        let row = |stage: &StageRow| {
            let bytes = stage.bytes.map_or_else(String::new, print::bytes);
            vec![print::date(stage.at_unix_ms), stage.step.clone(), format!("{} ms", stage.ms), bytes]
        };
        let rows: Vec<Vec<String>> = machine.stages.iter().map(row).collect();
        text.push_str(&format!("\n{}", print::table(&["WHEN (UTC)", "STAGE", "TOOK", "BYTES"], &rows)));
    }
    text
}

fn usage_rows(usage: &UsagePart) -> [[String; 2]; 3] {
    let load = usage.load.zip(usage.cpus).map(|(load, cpus)| format!("{load:.2} (CPUs: {cpus})"));
    let space = |left: Option<u64>, word, total: Option<u64>| {
        let total = total.map(|total| format!(" of {}", print::bytes(total))).unwrap_or_default();
        Some(format!("{}{total} {word}", print::bytes(left?)))
    };
    [
        ("cpu load", load),
        ("memory", space(usage.memory_available_bytes, "available", usage.memory_bytes)),
        ("disk", space(usage.disk_free_bytes, "free", usage.disk_bytes)),
    ]
    .map(|(name, value)| [name.into(), value.unwrap_or_else(|| "unknown".into())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symptoms_are_shown_only_for_a_change_that_is_held_up() {
        let shown = |name: &str, steps, reasons: &[&str]| {
            let reasons = reasons.iter().map(ToString::to_string).collect();
            let activity =
                Some(Activity { name: name.into(), step: 1, steps, doing: "evicting pods".into(), reasons });
            let reasons = vec!["k3s was stopped".into()];
            details(
                &MachinePart { state: "degraded".into(), reasons, activity, ..MachinePart::default() },
                None,
                false,
            )
        };
        let text = shown("removing", 3, &[]);
        assert!(text.contains("removing, step 1 of 3: evicting pods") && !text.contains("stopped"), "{text}");
        assert!(shown("removing", 3, &["no API"]).contains("reported  k3s was stopped"));
        let text = shown("removed", 0, &["it is not in the cluster"]);
        assert!(!text.contains("degraded") && !text.contains("stopped"), "{text}");
    }

    #[test]
    fn usage_is_shown_as_far_as_it_is_known() {
        let shown = |usage| usage_rows(&usage).map(|[_, value]| value);
        assert_eq!(shown(UsagePart::default()), ["unknown"; 3]);
        let usage = UsagePart {
            load: Some(1.5),
            cpus: Some(8),
            memory_bytes: Some(16 << 30),
            memory_available_bytes: Some(3 << 29),
            disk_bytes: None,
            disk_free_bytes: Some(0),
        };
        assert_eq!(shown(usage), ["1.50 (CPUs: 8)", "1.5 GiB of 16.0 GiB available", "0 B free"]);
    }

    #[test]
    fn boot_stages_are_shown_only_on_request() {
        let stage =
            StageRow { step: "kernel".into(), at_unix_ms: 0, ms: 1, bytes: None, boot: String::new() };
        let machine = MachinePart { stages: vec![stage], ..MachinePart::default() };
        assert_eq!(
            [false, true].map(|verbose| details(&machine, None, verbose).contains("STAGE")),
            [false, true]
        );
    }
}
