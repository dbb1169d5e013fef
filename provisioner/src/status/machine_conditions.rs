//! Decides which conditions a machine shows, whether the provisioner or the LAN is the source. Pure.

use crate::api::spelling::counted;
use crate::api::status::{MachinePart, MachineState};
use muster_protocol::condition::{Condition, ConditionCode, Conditions, Severity};
use muster_protocol::hello::{self, wait};
use muster_protocol::status::State;

/// k3s may exit once or twice during a planned change, for example while etcd elects a leader.
const CRASH_LOOP_RESTARTS: u32 = 3;

/// Sets the machine's conditions, and the sentences that scripts read.
///
/// Before the call, `machine.conditions` are those that its agent reported. `observed` were found from outside.
pub fn merge_conditions(machine: &mut MachinePart, mut observed: Conditions) {
    observed.extend(derive_from_fields(machine));
    let mut reported = std::mem::take(&mut machine.conditions);
    let all = || observed.iter().chain(reported.iter()).cloned();
    machine.warnings = select_sentences(all(), SentenceList::Warnings);
    // These two belong to the activity.
    let of_state =
        all().filter(|it| it.code != ConditionCode::ChangeWaits && it.code != ConditionCode::Removed);
    machine.reasons = select_sentences(of_state, SentenceList::Reasons);

    let needs_operator = matches!(machine.state, MachineState::Reported(State::Waiting | State::Failed));
    // A planned change causes its symptoms, and those of a silent machine are outdated.
    if machine.is_silent() || (machine.activity.is_some() && !needs_operator) {
        let is_unplanned = |it: &Condition| it.is_sickness() || is_moved_disk(it);
        reported.retain(|it| it.severity == Severity::Warning || !machine.is_silent() && is_unplanned(it));
        if !reported.has(ConditionCode::K3sCrashing) {
            reported.extend(find_crash_loop(machine));
        }
    }
    observed.extend(reported);
    if machine.is_removed() {
        observed.retain(|condition| condition.code == ConditionCode::Removed);
    }
    if let Some(activity) = &mut machine.activity {
        observed.retain(|condition| condition.code != ConditionCode::Starting);
        activity.reasons = select_sentences(observed.iter().cloned(), SentenceList::Reasons);
    }
    machine.conditions = observed;
}

/// Only the operator can end this refusal of the gate. It has no code of its own.
fn is_moved_disk(condition: &Condition) -> bool {
    condition.hint.as_ref().is_some_and(|hint| hint.contains("muster node accept-disk"))
}

/// No planned change explains this, and the change would wait for ever. Agents up to release 0.4.0 do not report it.
fn find_crash_loop(machine: &MachinePart) -> Option<Condition> {
    let k3s = machine.evidence.k3s.as_ref().filter(|_| matches!(machine.state, MachineState::Reported(_)))?;
    (k3s.restarts >= CRASH_LOOP_RESTARTS && k3s.unit == "activating").then(|| {
        ConditionCode::K3sDown
            .because("k3s keeps failing")
            .with_hint(format!("muster node logs {} --unit k3s", machine.name))
    })
}

/// Wraps the sentences of a provisioner that sends no conditions.
pub fn add_missing_conditions(machine: &mut MachinePart) {
    if !machine.conditions.is_empty() {
        return;
    }
    let is_ready = machine.state == MachineState::Reported(State::Ready);
    let mut found: Conditions =
        machine.shown_reasons().iter().map(|text| Condition::from_untyped(text, !is_ready)).collect();
    if !machine.is_removed() {
        found.extend(machine.warnings.iter().map(|text| Condition::from_untyped(text, false)));
        found.extend(derive_from_fields(machine));
    }
    machine.conditions = found;
}

/// Why the provisioner has told the installer to wait.
pub(super) fn describe_install_wait(told: &hello::Wait) -> Condition {
    let code = match told.code {
        wait::NOT_ADMITTED | wait::OTHER_KEY => ConditionCode::NotAdmitted,
        wait::WRONG_CLASS | wait::NO_UEFI | wait::OTHER_MACHINE | wait::TWO_MACHINES => {
            ConditionCode::WrongHardware
        }
        wait::MEMBER_STILL_LISTED => ConditionCode::StillMember,
        wait::DISK_NOT_EMPTY => ConditionCode::DiskNotEmpty,
        wait::NO_DISK => ConditionCode::NoDisk,
        wait::NO_IMAGE => ConditionCode::MissingImage,
        _ => ConditionCode::InstallWaits,
    };
    code.because(&told.reason)
}

/// The time is rounded down, because commands that wait print every new message.
pub(super) fn describe_silence(silent_ms: u64, last_state: &MachineState) -> String {
    let time = match silent_ms / 60_000 {
        0..5 => "30 s".into(),
        5..30 => "5 min".into(),
        30..60 => "30 min".into(),
        minutes @ 60..1440 => format!("{} h", minutes / 60),
        minutes => counted(usize::try_from(minutes / 1440).unwrap_or(usize::MAX), "day"),
    };
    format!("not seen for over {time}; it was {last_state}")
}

/// The next step for a node that does not report. None of these harms a node that is only switched off.
pub fn hint_for_silence(name: &str, keeps_system: bool) -> String {
    let replace = match keeps_system {
        true => format!("if it has a fresh OS, muster adopt {name} --ssh USER@HOST"),
        false => "a new disk needs a network boot; to replace the machine, muster discovery open".into(),
    };
    format!("check its power and cable; {replace}")
}

fn derive_from_fields(machine: &MachinePart) -> Conditions {
    let mut found = Conditions::default();
    if machine.cordoned == Some(true) && machine.activity.is_none() {
        let hint = format!("muster node uncordon {}", machine.name);
        found.add(ConditionCode::Cordoned.because("cordoned").with_hint(hint));
    }
    if let Some(system) = machine.system.as_ref().filter(|system| system.is_old()) {
        let condition = ConditionCode::OsOutdated.because(format!("OS image {}", system.describe()));
        found.add(condition.with_hint("muster image build --fresh, then muster apply --system"));
    }
    found
}

/// The two JSON fields that were released before `conditions`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SentenceList {
    Reasons,
    Warnings,
}

fn select_sentences(conditions: impl Iterator<Item = Condition>, list: SentenceList) -> Vec<String> {
    conditions
        .collect::<Conditions>()
        .iter()
        .filter(|it| choose_list(it) == Some(list))
        .map(ToString::to_string)
        .collect()
}

/// What was released stays in its field. A new code is not listed here, and goes by its severity.
fn choose_list(condition: &Condition) -> Option<SentenceList> {
    use ConditionCode::*;
    match condition.known_code() {
        Cordoned | KernelPinned | OsOutdated | RebootRequired | ReportOverdue | Unseen => None,
        SettingsPending => Some(SentenceList::Warnings),
        Address | AddressConflict | AgentTooNew | Clock | Download | KataProblem | NameClaimed | OsSlot
        | Other | Registries | StateFiles | UpdateRefused | VipUnavailable => Some(SentenceList::Reasons),
        _ if condition.severity == Severity::Warning => Some(SentenceList::Warnings),
        _ => Some(SentenceList::Reasons),
    }
}

#[cfg(test)]
mod tests {
    use super::ConditionCode::*;
    use super::*;
    use crate::api::activity::Activity;
    use crate::api::os_update::SystemPart;
    use muster_protocol::status::K3sSeen;

    fn merged(state: &str, activity: Option<&str>) -> MachinePart {
        let mut machine = MachinePart {
            state: state.into(),
            conditions: Conditions::from_iter([K3sDown.because("stopped"), DiskHealth.because("worn")]),
            activity: activity.map(|name| Activity { name: name.into(), ..Activity::default() }),
            ..MachinePart::default()
        };
        merge_conditions(&mut machine, Conditions::default());
        machine
    }

    #[test]
    fn expected_and_outdated_symptoms_are_hidden_but_stay_in_the_fields_for_scripts() {
        for (state, activity, shown) in [
            ("degraded", None, "stopped worn"),
            ("silent", None, "worn"),
            ("degraded", Some("reinstalling"), "worn"),
            ("failed", Some("reinstalling"), "stopped worn"),
            ("degraded", Some(Activity::REMOVED), ""),
        ] {
            let machine = merged(state, activity);
            assert_eq!(machine.conditions.to_lines().join(" "), shown, "{state} {activity:?}");
            assert_eq!([machine.reasons, machine.warnings], [["stopped"], ["worn"]]);
        }
    }

    #[test]
    fn a_planned_change_does_not_hide_a_k3s_that_keeps_failing() {
        for (state, unit, restarts, is_shown) in [
            ("joining", "activating", 5, true),
            ("joining", "activating", 1, false),
            ("degraded", "inactive", 5, false),
            ("silent", "activating", 5, false),
        ] {
            let mut machine = merged(state, Some("reinstalling"));
            machine.evidence.k3s =
                Some(K3sSeen { version: String::new(), unit: unit.into(), restarts, started_ms: None });
            merge_conditions(&mut machine, Conditions::default());
            let hint = machine.conditions.find(K3sDown).and_then(|it| it.hint.as_ref());
            assert_eq!(
                hint.is_some_and(|it| it.contains("--unit k3s")),
                is_shown,
                "{state} {unit} {restarts}"
            );
        }
    }

    #[test]
    fn the_sentences_of_an_older_provisioner_are_shown() {
        let mut machine = MachinePart { conditions: Conditions::default(), ..merged("degraded", None) };
        add_missing_conditions(&mut machine);
        let shown: Vec<_> = machine.conditions.iter().map(|it| (it.severity, &*it.message)).collect();
        assert_eq!(shown, [(Severity::Blocking, "stopped"), (Severity::Warning, "worn")]);
    }

    #[test]
    fn an_os_image_of_90_days_is_a_warning_and_one_of_unknown_age_is_none() {
        let is_outdated = |age_days| {
            let system = Some(SystemPart { age_days, ..SystemPart::default() });
            derive_from_fields(&MachinePart { system, ..MachinePart::default() }).has(OsOutdated)
        };
        assert_eq!([Some(89), Some(90), None].map(is_outdated), [false, true, false]);
    }

    #[test]
    fn a_silent_machine_gets_three_messages_in_its_first_hour() {
        let mut lines: Vec<_> = (30..3600).map(|s| describe_silence(s * 1000, &"ready".into())).collect();
        lines.dedup();
        assert_eq!(lines.len(), 3);
    }
}
