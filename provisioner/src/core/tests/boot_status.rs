//! What the status says about network boots.

use super::sim::{Sim, TOML, World};
use crate::boot::answer::IgnoreReason;
use crate::boot::event::{BootEvent, BootEventKind as Kind};
use crate::boot::firmware::{BootMethod, Firmware, FirmwareArch};
use muster_protocol::ids::{Arch, Mac};
use std::net::Ipv4Addr;
use std::time::{Duration, UNIX_EPOCH};

const DISCOVER: Kind = Kind::DhcpDiscover {
    firmware: Firmware { method: BootMethod::Pxe, arch: FirmwareArch::Uefi(Arch::X86_64) },
};
const STARTING: &str = "its agent is not running yet";

impl World {
    fn boots(&mut self, mac: u16, events: &[Kind]) {
        let [high, low] = mac.to_be_bytes();
        let at = UNIX_EPOCH + Duration::from_millis(self.now.unix_ms);
        for what in events.iter().cloned() {
            let mac = Some(Mac([2, 0, 0, 0, high, low]));
            self.core.note_boot(&BootEvent { at, mac, peer: Ipv4Addr::UNSPECIFIED.into(), what });
        }
    }

    /// What the row of `s1` shows.
    fn first_reason(&self) -> String {
        self.part("s1").shown_reasons().first().cloned().unwrap_or_default()
    }
}

#[test]
fn a_missing_boot_image_is_in_the_row_until_there_is_one() {
    let mut world = World::new();
    world.boots(1, &[DISCOVER, Kind::Ignored { why: IgnoreReason::NoImage(Arch::X86_64) }]);
    let missing = "no boot answer: there is no boot image for x86_64 (hint: muster image build)";
    assert_eq!(world.first_reason(), missing);
    world.pass(30_000);
    let mut world = world.with_artifacts();
    assert_eq!(world.first_reason(), "no boot answer: the cause is fixed (hint: restart the machine)");
    let explained = world.explain("s1");
    assert_eq!(explained.next, ["the cause is fixed (hint: restart the machine)"]);
    world.boots(1, &[DISCOVER, Kind::DhcpOffer { file: "boot.efi".into() }]);
    assert_eq!(world.first_reason(), STARTING);
}

#[test]
fn a_boot_that_goes_no_further_is_in_the_row_until_the_agent_is_heard() {
    let file = || "boot.efi".to_string();
    let healthy = [
        DISCOVER,
        Kind::DhcpOffer { file: file() },
        Kind::Request4011 { ciaddr: Ipv4Addr::UNSPECIFIED },
        Kind::Ack4011 { file: file() },
        Kind::TftpStart { name: file() },
        Kind::TftpDone { name: file(), bytes: 1, ms: 1 },
    ];
    let mut world = World::new().with_artifacts();
    for (steps, failure, words) in [
        (1, Some(Kind::Ignored { why: IgnoreReason::NoUefi }), "no boot answer: it requests a BIOS boot"),
        (1, None, "muster did not answer"),
        (2, None, "sent no request to port 4011"),
        (3, None, "its request on port 4011 was not answered"),
        (4, None, "69/udp"),
        (4, Some(Kind::refused(b"grub.efi", "no such file")), "`grub.efi`: no such file"),
        (5, None, "disconnected during the transfer"),
        (
            5,
            Some(Kind::TftpFailed { name: file(), why: "timeout".into() }),
            "was interrupted: boot.efi: timeout",
        ),
        (6, None, "Secure Boot"),
    ] {
        world.boots(1, &healthy[..steps]);
        world.boots(1, failure.as_slice());
        let at_once = world.first_reason();
        assert!(at_once.contains(if failure.is_some() { words } else { STARTING }), "{words}: {at_once}");
        // The state is `starting` at first, then `unseen`.
        for ms in [120_000, 3_600_000] {
            world.pass(ms);
            assert!(world.first_reason().contains(words), "{words}: {}", world.first_reason());
        }
    }
    world.hello(&Sim::new(1, 1));
    for ms in [0, 3_600_000] {
        world.pass(ms);
        assert!(!world.first_reason().contains("boot file"), "{}", world.first_reason());
    }
    world.boots(1, &[DISCOVER, Kind::Ignored { why: IgnoreReason::NoUefi }]);
    world.pass(3_600_000);
    assert!(world.first_reason().contains("BIOS"), "also for a silent machine: {}", world.first_reason());
}

#[test]
fn unknown_machines_are_counted_until_they_are_declared_answered_or_long_gone() {
    let mut world = World::new().with_artifacts();
    let unknown = |world: &World| world.status().unknown_machines;
    for mac in [1, 7, 8, 9] {
        world.boots(mac, &[DISCOVER]);
    }
    assert_eq!(unknown(&world).count, 3);
    world.boots(8, &[Kind::DhcpOffer { file: "boot.efi".into() }]);
    world.apply(&TOML.replace("00:04", "00:07"), false).unwrap();
    assert_eq!(unknown(&world).macs, ["02:00:00:00:00:09"]);
    assert_eq!(world.core.observed.undeclared(&world.core.cx.config).len(), 2);
    for mac in 100..1200 {
        world.boots(mac, &[DISCOVER]);
    }
    assert_eq!((unknown(&world).count, unknown(&world).macs.len()), (1024, 3));
    world.pass(1_800_000);
    assert!(unknown(&world).is_empty());
}

#[test]
fn an_unknown_bios_machine_is_named_until_it_asks_with_uefi() {
    let bios =
        [Kind::DhcpDiscover { firmware: Firmware { method: BootMethod::Pxe, arch: FirmwareArch::Bios } }];
    let mut world = World::new().with_artifacts();
    world.boots(8, &[DISCOVER]);
    world.boots(9, &bios);
    assert_eq!(world.status().unknown_machines.bios_macs, ["02:00:00:00:00:09"]);
    world.boots(9, &[DISCOVER]);
    assert_eq!(world.status().unknown_machines.bios_count, 0);
    (100..200).for_each(|mac| world.boots(mac, &bios));
    let unknown = world.status().unknown_machines;
    assert_eq!((unknown.count, unknown.bios_count, unknown.bios_macs.len()), (102, 100, 16));
}

#[test]
fn further_attempts_of_the_firmware_do_not_hide_secure_boot() {
    let attempt = [
        DISCOVER,
        Kind::DhcpOffer { file: "boot.efi".into() },
        Kind::TftpStart { name: "boot.efi".into() },
        Kind::TftpDone { name: "boot.efi".into(), bytes: 1, ms: 1 },
    ];
    // The firmware either drops the next offers, or downloads the image again and again.
    for steps in [2, 4] {
        let mut world = World::new().with_artifacts();
        world.boots(1, &attempt);
        for _ in 0..4 {
            assert_eq!(world.part("s1").boot_failure, None);
            world.pass(30_000);
            world.boots(1, &attempt[..steps]);
        }
        assert!(world.part("s1").boot_failure.unwrap().contains("Secure Boot"));
        assert!(world.explain("s1").next[0].contains("Secure Boot"));
        world.hello(&Sim::new(1, 1));
        world.pass(200_000);
        world.boots(1, &attempt);
        assert_eq!(world.part("s1").boot_failure, None);
    }
}
