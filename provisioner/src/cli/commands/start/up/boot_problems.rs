//! Decides what `muster up` says about machines whose network boot fails. Pure.

use crate::api::status::{ClusterStatus, MachinePart};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Firmware that does not try the network sends nothing, so only the silence can be reported.
pub(super) const SILENCE_HINT: &str = "\
hint: if a machine is on but does not appear, check its cable, and that its firmware boots by PXE over IPv4
hint: a virtual machine needs a bridge to this LAN, UEFI (OVMF) and a VirtIO RNG; see docs/hardware.md";
/// How long `muster up` waits for a machine before it shows [`SILENCE_HINT`].
pub(super) const SILENCE_HINT_DELAY: Duration = Duration::from_secs(60);
/// How many undeclared machines are named for each cause. Anybody on the LAN can invent MAC addresses.
const MAX_NAMED: usize = 16;

const BIOS: &str = "requests a BIOS boot, but Muster needs UEFI
  hint: set its firmware to UEFI (in a virtual machine: OVMF), and restart it";
const NOT_STARTED: &str = "downloaded the boot image but has not started it, probably because of Secure Boot
  hint: turn Secure Boot off (in a virtual machine: no pre-enrolled keys), type r here, then restart it
  hint: if Secure Boot is off already, its screen shows what failed
hint: a DGX Spark's NIC needs the experimental `spark` in [image]; see docs/hardware.md";
const MORE: &str = "More machines may have this problem. `muster node list --seen` shows who has asked.";

/// What the operator has been told while machines are being listed.
#[derive(Default)]
pub(super) struct BootProblems {
    bios: BTreeSet<String>,
    not_started: BTreeSet<String>,
    /// The last message about each declared machine.
    declared: BTreeMap<String, String>,
    has_shown_silence_hint: bool,
}

impl BootProblems {
    /// The messages that were not shown yet. `waited` is the time since the operator was asked to power the machines on.
    pub(super) fn new_messages(&mut self, status: &ClusterStatus, waited: Duration) -> Vec<String> {
        let mut messages = name_once(&mut self.bios, &status.unknown_machines.bios_macs, BIOS);
        messages.extend(name_once(&mut self.not_started, &status.discovery.not_started, NOT_STARTED));
        for machine in &status.machines {
            let Some(failure) = describe_boot_failure(machine) else { continue };
            if self.declared.insert(machine.name.clone(), failure.clone()).as_ref() != Some(&failure) {
                messages.push(format!("{}  {failure}", machine.name));
            }
        }
        // Also after a BIOS request: a virtual machine that was switched to OVMF without an RNG falls silent.
        if waited >= SILENCE_HINT_DELAY && status.discovery.waiting == 0 && !self.has_shown_silence_hint {
            self.has_shown_silence_hint = true;
            messages.push(format!("No new machine has started Muster yet.\n{SILENCE_HINT}"));
        }
        messages
    }

    /// Every machine gets another boot, so one that fails again is named again.
    pub(super) fn note_retry(&mut self) {
        self.not_started.clear();
    }
}

/// The MAC addresses of a declared machine, and why its network boot has failed.
pub(super) fn describe_boot_failure(machine: &MachinePart) -> Option<String> {
    let failure = machine.boot_failure.as_ref()?;
    Some(if machine.macs.is_empty() {
        failure.clone()
    } else {
        format!("{}: {failure}", machine.macs.join(", "))
    })
}

fn name_once(named: &mut BTreeSet<String>, macs: &[String], problem: &str) -> Vec<String> {
    let mut messages = Vec::new();
    for mac in macs {
        if named.len() < MAX_NAMED && named.insert(mac.clone()) {
            messages.push(format!("{mac} {problem}"));
            messages.extend((named.len() == MAX_NAMED).then(|| MORE.into()));
        }
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_problem_is_named_once_and_again_if_a_retry_fails() {
        let mut problems = BootProblems::default();
        let mut status = ClusterStatus::default();
        status.unknown_machines.bios_macs = vec!["A".into()];
        status.discovery.not_started = vec!["B".into()];
        status.machines = vec![MachinePart {
            name: "pc-1".into(),
            macs: vec!["C".into()],
            boot_failure: Some("why".into()),
            ..MachinePart::default()
        }];
        let expected = [format!("A {BIOS}"), format!("B {NOT_STARTED}"), "pc-1  C: why".into()];
        assert_eq!(problems.new_messages(&status, Duration::ZERO), expected);
        assert!(problems.new_messages(&status, Duration::ZERO).is_empty());
        problems.note_retry();
        assert_eq!(problems.new_messages(&status, Duration::ZERO), expected[1..2]);
    }

    #[test]
    fn a_flood_of_bios_requests_neither_fills_the_screen_nor_hides_other_problems() {
        let mut problems = BootProblems::default();
        let mut status = ClusterStatus::default();
        let mut messages = Vec::new();
        for n in 0..1000 {
            status.unknown_machines.bios_macs = vec![n.to_string()];
            messages.extend(problems.new_messages(&status, Duration::ZERO));
        }
        assert_eq!(messages[MAX_NAMED..], [MORE]);
        status.discovery.not_started = vec!["B".into()];
        assert_eq!(problems.new_messages(&status, Duration::ZERO).len(), 1);
    }

    #[test]
    fn a_minute_without_a_machine_gives_one_hint() {
        let mut problems = BootProblems::default();
        let mut status = ClusterStatus::default();
        for (seconds, waiting, has_hint) in [(59, 0, false), (60, 1, false), (60, 0, true), (600, 0, false)] {
            status.discovery.waiting = waiting;
            let text = problems.new_messages(&status, Duration::from_secs(seconds)).concat();
            assert_eq!(text.contains("VirtIO RNG"), has_hint, "{seconds} s, {waiting} waiting");
        }
    }
}
