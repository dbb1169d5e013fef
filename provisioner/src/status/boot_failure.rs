//! Says why a network boot got no answer or stopped, for `muster status` and `muster node explain`. Pure.

use super::timeline;
use crate::boot::answer::IgnoreReason;
use crate::boot::table::{BootTable, System};
use crate::config::checked::{Dhcp, MachineConfig, Os, Quirk};
use crate::store::rows::BootTrace;
use muster_protocol::hint::Hinted;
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
    let mut trace = without_outdated(trace, machine, table);
    // Its agent may have used another NIC.
    trace.unstarted_download.take_if(|at| heard >= Some(*at));
    let since = unstarted_download(&trace).unwrap_or(since);
    let found = diagnose(&machine.name, dhcp, boots_disk(machine, table), &trace);
    (now_unix_ms.saturating_sub(since) >= found.patience_ms).then_some(found.line)
}

/// Firmware that refuses the boot image goes on to HTTP boot, or starts over. Such attempts are no progress, and the
/// refusal remains the cause unless one of them has a definite failure.
fn unstarted_download(trace: &BootTrace) -> Option<u64> {
    let no_http = IgnoreReason::NoHttp.to_string();
    let has_failed = trace.file_failed.is_some() || trace.ignored.keys().any(|why| *why != no_http);
    trace.unstarted_download.filter(|_| !has_failed)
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
        causes.sort_by_key(|cause| Hinted::of_line(cause).hint.is_none());
        match causes.first() {
            None => guess(verdict, NEXT_PACKET_MS, next),
            Some(cause) => {
                Diagnosis { line: format!("no boot answer: {cause}"), ..guess(verdict, 0, &causes) }
            }
        }
    };
    if let Some(sent) = trace.file_done.as_ref().map(|done| done.at_unix_ms).or(unstarted_download(trace)) {
        if trace.hello.is_some_and(|at| at >= sent) {
            return guess(
                "the boot image started and its agent reported, then stopped responding",
                LOAD_MS,
                &[
                    "check the machine's console: the agent's last messages stay for 30 s",
                    "is the cable still plugged in?",
                ],
            );
        }
        return guess(
            "the boot file was sent completely, but the agent never reported",
            LOAD_MS,
            &[
                "Secure Boot may have rejected it: turn that off in the firmware, and restart the machine",
                "the kernel may have panicked, or may lack a driver for this NIC: check the console",
                "an agent from another cluster's image ignores this provisioner: was the image built with this state directory?",
            ],
        );
    }
    if let Some((_, why)) = &trace.file_failed {
        if trace.file_start.is_none() {
            return failed("it requested a boot file but did not receive it", &[why]);
        }
        return failed(
            "the transfer of the boot file was interrupted",
            &[why, "packet loss or a bad cable; a firewall that drops UDP after the first packets"],
        );
    }
    if trace.file_start.is_some() {
        return guess(
            "the boot file is still being sent, or the machine disconnected during the transfer",
            LOAD_MS,
            &["wait a minute and try again"],
        );
    }
    if trace.ack_4011.is_some() {
        return guess(
            "it was offered a boot file, but did not request it",
            NEXT_PACKET_MS,
            &[
                "a firewall may block port 69/udp (TFTP), on this host or on the way",
                "`nft list ruleset` on this host",
            ],
        );
    }
    if trace.request_4011.is_some() {
        return unanswered(
            "its request on port 4011 was not answered",
            &["see the log of `muster serve` for the reason"],
        );
    }
    if trace.offer.is_some() {
        let mut next = vec!["a firewall may block port 4011/udp, on this host or on the way"];
        if dhcp == Dhcp::Proxy {
            next.insert(0, "no other DHCP server gave it an address: proxy mode needs one on the LAN");
        }
        let verdict = "it received a boot offer, but sent no request to port 4011";
        // Neither cause is more likely.
        let line = format!("{verdict} (hint: muster doctor checks the DHCP server and the firewall)");
        return Diagnosis { line, ..guess(verdict, NEXT_PACKET_MS, &next) };
    }
    if boots_disk {
        return guess(
            "its boot image is no longer available, so it must boot from its disk",
            FROM_DISK_MS,
            &[&format!("if that disk is dead: muster node reinstall {name}")],
        );
    }
    if trace.discover.is_some() {
        return unanswered(
            "it requested an address (DISCOVER), and muster did not answer",
            &[
                "see the log of `muster serve` for the reason",
                "DHCP snooping may drop answers from this port of the switch",
            ],
        );
    }
    guess(
        "it sent only packets that muster ignores",
        0,
        &["it requests an address, but not a network boot: is PXE enabled in its firmware?"],
    )
}
