//! Tests the disk with `qemu-io` in the place of a machine.

use rig::guest::disk::Disk;
use rig::wait::wait_until;
use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

const MIB: u64 = 1 << 20;
/// Ends `qemu-io` without its last flush.
const KILL: &str = "sigraise 9";

fn disk() -> (TempDir, Disk) {
    let folder = tempfile::tempdir().unwrap();
    let disk = Disk::start(&folder.path().join("socket"), &folder.path().join("disk"), 8 * MIB).unwrap();
    (folder, disk)
}

fn qemu_io(disk: &Disk, commands: &[&str]) -> Command {
    let mut command = Command::new("qemu-io");
    command.args(["-f", "raw", "-t", "writeback", "-d", "unmap"]);
    command.args(commands.iter().flat_map(|text| ["-c", text]));
    command.arg(format!("nbd+unix:///?socket={}", disk.socket().display()));
    command
}

/// The byte that fills each of 64 sectors.
fn sectors(disk: &Disk, at: u64) -> Vec<u8> {
    let mut bytes = vec![0; 64 * 512];
    disk.read(at, &mut bytes).unwrap();
    assert!(bytes.chunks(512).all(|sector| sector == [sector[0]; 512]), "a sector is torn");
    bytes.into_iter().step_by(512).collect()
}

#[test]
#[ignore = "soak: it tests only the rig"]
fn a_machine_reads_what_it_wrote_and_the_disk_tells_where_that_was() {
    let (_folder, disk) = disk();
    let writes = ["write -P 7 1M 3M", "write -z 2M 1M", "discard 3M 64k"];
    let reads = ["read -P 7 1M 1M", "read -P 0 2M 1088k", "read -P 7 3136k 512"];
    netns::must(&mut qemu_io(&disk, &[writes, reads].concat()));
    assert_eq!([0, 1, 2, 3, 4].map(|n| disk.changes_in(n * MIB..(n + 1) * MIB).unwrap()), [0, 1, 2, 2, 0]);
    let counters = disk.counters().unwrap();
    assert_eq!((counters.changes, counters.bytes_written, counters.bytes_unflushed), (5, 3 * MIB, 0));
}

#[test]
#[ignore = "soak: it tests only the rig"]
fn the_seed_decides_whether_an_unflushed_write_is_kept_torn_or_lost() {
    let (_folder, disk) = disk();
    for (unflushed, new) in [("write -P 2 0 64k", 2), ("discard 0 64k", 0)] {
        let cut = |seed| {
            let commands = ["write -P 1 0 96k", "flush", unflushed, "write -f -P 3 32k 32k", KILL];
            qemu_io(&disk, &commands).output().unwrap();
            (disk.cut(seed).unwrap(), sectors(&disk, 0))
        };
        let mut fates = BTreeSet::new();
        for (cut, left) in (0..8).map(cut) {
            let fate = (left.contains(&1), left.contains(&new));
            assert_eq!((cut.unflushed, fate), (1, (cut.kept == 0, cut.lost == 0)), "{cut:?}");
            assert_eq!(sectors(&disk, 32 << 10), [3; 64], "written with FUA");
            assert_eq!(sectors(&disk, 64 << 10), [1; 64], "flushed");
            fates.insert(fate);
        }
        assert_eq!(fates.len(), 3);
        assert_eq!([0, 1, 5].map(cut), [0, 1, 5].map(cut));
    }
}

#[test]
#[ignore = "soak: it tests only the rig"]
fn a_trap_stops_the_disk_at_the_chosen_write_until_the_power_is_cut() {
    let (_folder, disk) = disk();
    disk.set_trap(MIB..2 * MIB, "AAA", 1024).unwrap();
    let before = ["write -P 65 0 4k", "write -P 66 1M 4k", "write -P 65 1M 512", "flush"];
    let chosen = ["aio_write -P 65 1M 512", "aio_write -P 9 4M 32k", "aio_flush", "flush"];
    let mut machine = qemu_io(&disk, &[before, chosen].concat()).spawn().unwrap();
    let trapped = wait_until("the trap", Duration::from_secs(60), || disk.is_trapped());
    machine.kill().unwrap();
    machine.wait().unwrap();
    trapped.unwrap();
    assert_eq!(disk.counters().unwrap().bytes_unflushed, 512);
    assert_eq!(disk.cut(1).unwrap().unflushed, 1);
    netns::must(&mut qemu_io(&disk, &["write -P 65 1M 4k", "read -P 0 4M 32k"]));
}
