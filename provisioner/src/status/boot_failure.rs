//! Says why a network boot got no answer or stopped, for `muster status` and `muster node explain`. Pure.

use super::timeline;
use crate::boot::answer::IgnoreReason;
use crate::boot::table::{BootTable, System};
use crate::config::checked::{Dhcp, MachineConfig, Os, Quirk};
use crate::store::rows::BootTrace;
use muster_protocol::ids::NodeName;

/// Firmware takes the next step of DHCP or TFTP within seconds.
const NEXT_PACKET_MS: u64 = 20_000;
/// For a download of the boot image, and from its end to the agent's first message.
const LOAD_MS: u64 = 120_000;
/// For the firmware's other boot entries, and the start from the disk.
const FROM_DISK_MS: u64 = 300_000;
const FIXED: &str = "the cause is fixed (hint: restart the machine)";

/// How far a boot came, and what that means if it goes no further.
pub(super) struct Diagnosis {
    pub(super) verdict: &'static str,
    /// What to check, the most likely first. Never empty.
    pub(super) next: Vec<String>,
    /// How long a healthy boot may stay at this point.
    patience_ms: u64,
    /// The verdict and the first of `next` in one line.
    line: String,
}

/// The reason for the machine's row. `None` while its boot may still be healthy, and once its agent was heard.
pub(super) fn reason(
    machine: &MachineConfig,
    dhcp: Dhcp,
    table: &BootTable,
    trace: &BootTrace,
    heard_unix_ms: Option<u64>,
    now_unix_ms: u64,
) -> Option<String> {
    let asked = timeline::newest(trace);
    let heard = heard_unix_ms.max(trace.hello);
    if machine.os == Os::Keep || *trace == BootTrace::default() || (heard.is_some() && heard >= asked) {
        return None;
    }
    // The first requests may have been ignored. Otherwise, repeated offers are no progress.
    let since = asked.max(trace.offer.filter(|_| !trace.ignored.is_empty())).unwrap_or(0);
    let found =
        diagnose(&machine.name, dhcp, boots_disk(machine, table), &without_outdated(trace, machine, table));
    (now_unix_ms.saturating_sub(since) >= found.patience_ms).then_some(found.line)
}

/// It is installed, and gets no boot answer, because its own image is gone.
pub(super) fn boots_disk(machine: &MachineConfig, table: &BootTable) -> bool {
    let mut entries = machine.macs.iter().filter_map(|mac| table.machines.get(mac));
    machine.os == Os::Muster && entries.any(|entry| entry.system == System::Keep)
}

/// The trace without those reasons for a missing answer that the provisioner no longer has.
pub(super) fn without_outdated(trace: &BootTrace, machine: &MachineConfig, table: &BootTable) -> BootTrace {
    let outdated = (table.images.keys().map(|arch| IgnoreReason::NoImage(*arch)))
        .chain([IgnoreReason::Undeclared])
        .chain((!boots_disk(machine, table)).then_some(IgnoreReason::Keeps))
        .chain((!machine.quirks.contains(&Quirk::NoHttp)).then_some(IgnoreReason::NoHttp));
    let mut current = trace.clone();
    let times: u64 = outdated.filter_map(|why| current.ignored.remove(&why.to_string())).sum();
    if times > 0 && current.ignored.is_empty() {
        current.ignored.insert(FIXED.into(), times);
    }
    current
}

pub(super) fn diagnose(name: &NodeName, dhcp: Dhcp, boots_disk: bool, trace: &BootTrace) -> Diagnosis {
    let guess = |verdict: &'static str, patience_ms: u64, next: &[&str]| Diagnosis {
        verdict,
        next: next.iter().map(ToString::to_string).collect(),
        patience_ms,
        line: format!("{verdict} (hint: {})", next[0]),
    };
    let failed = |verdict: &'static str, next: &[&str]| Diagnosis {
        line: format!("{verdict}: {}", next[0]),
        ..guess(verdict, 0, next)
    };
    // The boot server's own reasons say more than a guess.
    let unanswered = |verdict: &'static str, next: &[&str]| {
        let mut causes: Vec<&str> = trace.ignored.keys().map(String::as_str).collect();
        // One with a hint needs the operator.
        causes.sort_by_key(|cause| !cause.contains("hint: "));
        match causes.first() {
            None => guess(verdict, NEXT_PACKET_MS, next),
            Some(cause) => {
                Diagnosis { line: format!("no boot answer: {cause}"), ..guess(verdict, 0, &causes) }
            }
        }
    };
    if let Some(done) = &trace.file_done {
        if trace.hello.is_some_and(|at| at >= done.at_unix_ms) {
            return guess(
                "the boot image ran and its agent spoke, then fell silent",
                LOAD_MS,
                &[
                    "look at the machine's console: the agent's last words stay for 30 s",
                    "is the cable still plugged in?",
                ],
            );
        }
        return guess(
            "the boot file was sent whole, but the agent did not speak",
            LOAD_MS,
            &[
                "Secure Boot may have refused it: the firmware then shows its menu or the next boot entry",
                "a kernel without a driver for this network card, or a panic: look at the console",
                "an agent of another cluster's image finds no beacon that it believes: was the image built with this state directory's trust?",
            ],
        );
    }
    if let Some((_, why)) = &trace.file_failed {
        if trace.file_start.is_none() {
            return failed("it asked for a boot file and did not get it", &[why]);
        }
        return failed(
            "the boot file was begun and broke off",
            &[why, "packet loss or a bad cable; a firewall that drops UDP after the first packets"],
        );
    }
    if trace.file_start.is_some() {
        return guess(
            "the boot file is being sent, or the machine went away in the middle",
            LOAD_MS,
            &["wait a minute and ask again"],
        );
    }
    if trace.ack_4011.is_some() {
        return guess(
            "it was told its boot file, but did not ask for it",
            NEXT_PACKET_MS,
            &[
                "a firewall in front of port 69/udp (TFTP), on this host or between",
                "`nft list ruleset` on this host",
            ],
        );
    }
    if trace.request_4011.is_some() {
        return unanswered(
            "it asked on port 4011 and was not answered",
            &["see the log of `muster serve` for the reason"],
        );
    }
    if trace.offer.is_some() {
        let mut next = vec!["a firewall in front of port 4011/udp, on this host or between"];
        if dhcp == Dhcp::Proxy {
            next.insert(0, "no other DHCP server gave it an address: proxy mode needs one on the LAN");
        }
        let verdict = "it was offered a boot, but did not ask on port 4011";
        // Neither cause is more likely.
        let line = format!("{verdict} (hint: muster doctor looks for a DHCP server and for a firewall)");
        return Diagnosis { line, ..guess(verdict, NEXT_PACKET_MS, &next) };
    }
    if boots_disk {
        return guess(
            "its boot image is no longer here, so it is to start from its disk",
            FROM_DISK_MS,
            &[&format!("if that disk is dead: muster node reinstall {name}")],
        );
    }
    if trace.discover.is_some() {
        return unanswered(
            "it asked for an address (DISCOVER) and was not answered by muster",
            &[
                "see the log of `muster serve` for the reason",
                "DHCP snooping may drop answers from this port of the switch",
            ],
        );
    }
    guess(
        "only packets that muster ignores came from it",
        0,
        &["it asks for an address, but not for a network boot: is PXE on in its firmware?"],
    )
}
