//! `muster node show`: shows one machine. If the provisioner does not answer, the machine's agent is asked.

use crate::api::activity::Activity;
use crate::api::change::ChangePart;
use crate::api::history::StageRow;
use crate::api::install::PlanPart;
use crate::api::routes;
use crate::api::status::MachinePart;
use crate::api::usage::UsagePart;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::crash_errors::describe_crashes;
use crate::cli::operations::read_status;
use crate::cli::options::{Common, Output};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::hardware;
use crate::cli::terminal::print::{self, or_dash};
use clap::Args;
use muster_protocol::condition::ConditionCode;
use muster_protocol::ids::NodeName;

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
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
            let machine = read_status::machine_on_lan(common, &args.name, failure)?;
            print::note("note: the provisioner does not answer, so this is only what the node reports");
            (machine, Vec::new())
        }
        answer => answer?,
    };
    if args.output == Output::Json {
        return Ok(print::json(&machine)?);
    }
    let plan = plans.iter().find(|plan| plan.name == args.name.as_str());
    print::out(&details(&machine, plan, args.verbose))?;
    Ok(print::out(&describe_crashes(common, &[machine]))?)
}

pub(super) fn state(machine: &MachinePart) -> String {
    machine.activity.as_ref().map_or_else(|| machine.state.to_string(), Activity::summary)
}

fn details(machine: &MachinePart, plan: Option<&PlanPart>, verbose: bool) -> String {
    let mut rows = Vec::new();
    let mut add = |name: &str, value: &str| rows.push([name.to_owned(), value.to_owned()]);
    let MachinePart { class, versions, conditions, .. } = machine;
    let list = |values: &[String]| or_dash((!values.is_empty()).then(|| values.join(", ")));
    add("state", &state(machine));
    add("role", &or_dash(machine.role.as_ref()));
    add("class", &format!("{} ({})", or_dash(class.declared.as_ref()), or_dash(class.fit.as_ref())));
    add("model", &or_dash(machine.model.as_ref()));
    add("MAC", &list(&machine.macs));
    add("address", &or_dash(machine.address.as_ref()));
    add("key", &or_dash(machine.key.as_ref()));
    add("agent", &or_dash(versions.agent.as_ref()));
    add("kernel", &or_dash(versions.kernel.as_ref()));
    add("k3s", &or_dash(versions.k3s.as_ref()));
    add("kata", &or_dash(versions.kata.as_ref()));
    add("taints", &list(&machine.taints));
    if let Some(system) = &machine.system {
        add("OS image", &system.describe());
        system.previous.iter().for_each(|previous| add("previous OS image", previous));
    }
    usage_rows(&machine.usage).iter().for_each(|[name, value]| add(name, value));
    machine.gpu.iter().for_each(|gpu| add("gpu", gpu));
    if let Some(is_active) = machine.evidence.health.watchdog {
        add("watchdog", if is_active { "active" } else { "none is active, so a hung kernel stays hung" });
    }
    if let Some(order) = &machine.order {
        add("order", &format!("{} {} ({})", order.number, order.state, order.disk));
    }
    for condition in conditions.iter() {
        add(condition.severity.word(), &format!("[{}] {condition}", condition.code));
    }
    // If a change is stuck or the machine is silent, its last symptoms may tell why.
    if conditions.has(ConditionCode::ChangeWaits) || conditions.has(ConditionCode::Silent) {
        let shown = conditions.to_lines();
        let phase = machine.change.as_ref().map(ChangePart::reason);
        let is_new = |reason: &&String| Some(*reason) != phase.as_ref() && !shown.contains(reason);
        machine.reasons.iter().filter(is_new).for_each(|reason| add("reported", reason));
    }
    machine.pending.iter().for_each(|it| add("pending", &format!("{} from {}", it.key, it.mac)));
    machine.stand_ins.iter().for_each(|what| add("stand-in", what));
    let mut text = print::table(&["NAME", &print::clean(&machine.name)], &rows);
    if let Some(plan) = plan {
        text.push_str(&format!("\n{}", hardware::format_plan(plan)));
    }
    if verbose && !machine.stages.is_empty() {
        let row = |stage: &StageRow| {
            let bytes = stage.bytes.map_or_else(String::new, print::bytes);
            [print::date(stage.at_unix_ms), stage.step.clone(), format!("{} ms", stage.ms), bytes]
        };
        let rows = machine.stages.iter().map(row);
        text.push_str(&format!("\n{}", print::table(&["WHEN (UTC)", "STAGE", "TOOK", "BYTES"], rows)));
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
        let shown = |name: &str, steps, codes: &[ConditionCode]| {
            let conditions = codes.iter().map(|code| code.because("why")).collect();
            let activity = Some(Activity {
                name: name.into(),
                step: 1,
                steps,
                doing: "evicting pods".into(),
                reasons: vec![],
            });
            let reasons = vec!["k3s was stopped".into()];
            let machine = MachinePart {
                state: "degraded".into(),
                reasons,
                conditions,
                activity,
                ..MachinePart::default()
            };
            details(&machine, None, false)
        };
        let text = shown("removing", 3, &[]);
        assert!(text.contains("removing, step 1 of 3: evicting pods") && !text.contains("stopped"), "{text}");
        assert!(shown("removing", 3, &[ConditionCode::ChangeWaits]).contains("reported  k3s was stopped"));
        let text = shown("removed", 0, &[ConditionCode::Removed]);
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
