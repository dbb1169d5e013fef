//! A machine leaves, and its disk is erased. It loses its power on the way, and the command is interrupted.

use super::{Needs, Row, Site};
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::{Whence, lseek};
use rig::container::Container;
use rig::container::blank::DATA_DISK;
use rig::wait::{LIMIT, poll_every};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

pub(super) const ROW: Row = Row { name: "erase", needs: Needs { worker: true, ..Needs::ONE_SERVER }, run };

fn run(site: &mut Site) {
    let cluster = &site.cluster;
    let name = site.worker_name();
    let machine = site.machine_of(&name);
    let command = format!("muster node remove {name} --erase");
    assert_eq!(list_own_variables(machine).len(), 2, "a key and a boot entry");

    assert_eq!(site.operator().answering("erase nvme0n1", "keep").run(&command).code, Some(2));
    assert!(cluster.provisioner.status().machine(&name).unwrap().change.is_none(), "nothing has begun");
    cluster.settle();

    confirm_and_interrupt(site, &name);
    cut_power_during_erase(site, machine);
    cluster.note(&format!("the power is cut during the erase; the disk is zero: {}", is_all_zero(machine)));
    machine.add_data_disk("PHOTOS");
    let second_disk = File::options().write(true).open(machine.path(DATA_DISK)).unwrap();
    second_disk.write_all_at(b"photos", 0).unwrap();
    let last_write = || second_disk.metadata().unwrap().modified().unwrap();
    let before = last_write();

    let mut operator = site.operator().when_told("power it on", || machine.power_on());
    operator.run("muster status");
    operator.follow_hints_until(&name, || machine.key().is_none());
    assert_eq!(operator.run(&command).code, Some(0));
    assert!(is_all_zero(machine));
    assert_eq!(list_own_variables(machine), [""; 0]);
    assert_eq!(last_write(), before, "the second disk is untouched");
    cluster.wait("the machine has powered off", || machine.went_off() || !machine.is_on());
    machine.power_off();

    site.delete_entry(&name);
    assert_eq!(operator.run("muster apply").code, Some(0));
    assert_eq!(operator.run(&command).code, Some(0), "it is still known to be done");
}

fn confirm_and_interrupt(site: &Site, name: &str) {
    let terminal = site.operator().start_on_terminal(&format!("muster node remove {name} --erase")).unwrap();
    site.cluster.wait("it asks", || terminal.raw().contains("Type \"erase nvme0n1\""));
    terminal.enter("erase nvme0n1");
    site.cluster.wait("the removal has begun", || terminal.raw().contains(&format!("{name}: remov")));
    terminal.program.signal(Signal::SIGINT);
    assert!(!terminal.program.wait(LIMIT).unwrap().unwrap().success());
    site.cluster.wait("Ctrl-C has ended the command", || terminal.is_closed());
    println!("$ muster node remove {name} --erase\n{}", terminal.lines().join("\n"));
}

/// The provisioner loses its power first. Without it the machine cannot finish, however fast a disk file is erased.
fn cut_power_during_erase(site: &Site, machine: &Container) {
    let began = Instant::now();
    let has_begun = || {
        anyhow::ensure!(began.elapsed() < LIMIT, "the erase does not begin");
        Ok((machine.count("agent.log", "step erase begins") > 0).then_some(()))
    };
    poll_every(Duration::from_millis(5), has_begun).unwrap();
    site.cluster.provisioner.kill();
    machine.power_off();
    site.cluster.provisioner.serve();
}

/// The firmware's variables with Muster's key or one of its boot entries.
fn list_own_variables(machine: &Container) -> Vec<String> {
    let description: Vec<u8> = "Muster".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let files =
        fs::read_dir(machine.key_path().parent().unwrap()).unwrap().map(|entry| entry.unwrap().path());
    let own = files.filter(|file| {
        *file == machine.key_path()
            || fs::read(file).unwrap().windows(description.len()).any(|it| it == description)
    });
    own.map(|file| file.display().to_string()).collect()
}

/// Reads all of the system disk's file but its holes.
fn is_all_zero(machine: &Container) -> bool {
    let disk = File::open(machine.disk_path()).unwrap();
    let mut block = [0; 4096];
    let mut offset = 0;
    while block == [0; 4096] {
        offset = match lseek(&disk, offset, Whence::SeekData) {
            Err(Errno::ENXIO) => return true,
            found => found.unwrap(),
        };
        offset += disk.read_at(&mut block, offset as u64).unwrap() as i64;
    }
    false
}
