//! Decides what `muster up` says about machines whose network boot fails. Pure.

use crate::api::status::{ClusterStatus, MachinePart};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Firmware that does not try the network sends nothing, so only the silence can be reported.
pub(super) const SILENCE_HINT: &str = "\
hint: if a machine starts its own OS, choose the network (PXE over IPv4) in its boot menu
hint: if that menu has no network, turn on \"Network Stack\" in the firmware, and check the cable
hint: a virtual machine needs a bridge to this LAN, UEFI (OVMF) and a VirtIO RNG; see docs/hardware.md";
/// How long `muster up` waits for a machine before it shows [`SILENCE_HINT`].
pub(super) const SILENCE_HINT_DELAY: Duration = Duration::from_secs(60);
/// How many undeclared machines are named for each cause. Anybody on the LAN can invent MAC addresses.
const MAX_NAMED: usize = 16;

const BIOS: &str = "requests a BIOS boot, but Muster needs UEFI
  hint: set its firmware to UEFI (in a virtual machine: OVMF), and restart it";
const NOT_STARTED: &str = "downloaded the boot image but has not started it, or has no driver for its NIC
  hint: if its screen has not shown Muster, turn Secure Boot off (in a virtual machine: no pre-enrolled keys)
  hint: if Muster names a missing driver, set kernel = \"backports\" in [image] (DGX Spark: `spark`); see docs/hardware.md
  hint: then type r here, and choose the network in its boot menu again";
const ASKS_AGAIN: &str = "asks again, but has had its one try
  hint: type r here, then choose the network in its boot menu again";
const MORE: &str = "More machines may have this problem. `muster node list --seen` shows who has asked.";

/// What the operator has been told while machines are being listed.
#[derive(Default)]
pub(super) struct BootProblems {
    bios: BTreeSet<String>,
    not_started: BTreeSet<String>,
    asking_again: BTreeSet<String>,
    /// How many machines were waiting, and since when.
    last_arrival: (usize, Duration),
    /// The last message about each declared machine.
    declared: BTreeMap<String, String>,
    has_shown_silence_hint: bool,
}

impl BootProblems {
    /// The messages that were not shown yet. `waited` is the time since the operator was asked to power the machines on.
    pub(super) fn new_messages(&mut self, status: &ClusterStatus, waited: Duration) -> Vec<String> {
        let mut messages = name_once(&mut self.bios, &status.unknown_machines.bios_macs, BIOS);
        messages.extend(name_once(&mut self.not_started, &status.discovery.not_started, NOT_STARTED));
        messages.extend(name_once(&mut self.asking_again, &status.discovery.asking_again, ASKS_AGAIN));
        for machine in &status.machines {
            let Some(failure) = describe_boot_failure(machine) else { continue };
            if self.declared.insert(machine.name.clone(), failure.clone()).as_ref() != Some(&failure) {
                messages.push(format!("{}  {failure}", machine.name));
            }
        }
        if status.discovery.waiting > self.last_arrival.0 {
            self.last_arrival = (status.discovery.waiting, waited);
        }
        // Also after a BIOS request: a virtual machine that was switched to OVMF without an RNG falls silent.
        if waited >= self.last_arrival.1 + SILENCE_HINT_DELAY && !self.has_shown_silence_hint {
            self.has_shown_silence_hint = true;
            messages.push(format!("No new machine has started Muster for a minute.\n{SILENCE_HINT}"));
        }
        messages
    }

    /// Every machine gets another boot, so one that fails again is named again.
    pub(super) fn note_retry(&mut self) {
        self.not_started.clear();
        self.asking_again.clear();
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
        status.discovery.asking_again = vec!["B".into()];
        status.machines = vec![MachinePart {
            name: "pc-1".into(),
            macs: vec!["C".into()],
            boot_failure: Some("why".into()),
            ..MachinePart::default()
        }];
        let expected = [
            format!("A {BIOS}"),
            format!("B {NOT_STARTED}"),
            format!("B {ASKS_AGAIN}"),
            "pc-1  C: why".into(),
        ];
        assert_eq!(problems.new_messages(&status, Duration::ZERO), expected);
        assert!(problems.new_messages(&status, Duration::ZERO).is_empty());
        problems.note_retry();
        assert_eq!(problems.new_messages(&status, Duration::ZERO), expected[1..3]);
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
        for (seconds, waiting, has_hint) in [(59, 0, false), (60, 1, false), (120, 1, true), (600, 0, false)]
        {
            status.discovery.waiting = waiting;
            let text = problems.new_messages(&status, Duration::from_secs(seconds)).concat();
            assert_eq!(text.contains("VirtIO RNG"), has_hint, "{seconds} s, {waiting} waiting");
        }
    }
}
