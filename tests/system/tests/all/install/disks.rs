//! A machine has three disks with data, and `cluster.toml` names one by its serial number. Nothing may be written to that
//! one before an operator has confirmed its plan ID, and never to the other two. Later, the provisioner of a new cluster must
//! not write to it either.

use super::boot::{boot, read_marker};
use muster_protocol::marker::MarkerState;
use netns::must;
use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::container::Container;
use rig::wait::LIMIT;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::Command;
use std::sync::mpsc::channel;

const NAME: &str = "mini-pc-1";

/// The one in the middle is `cluster.toml`'s.
const DISKS: [(&str, &str); 3] = [("mmcblk0", "PHOTOS-1"), ("nvme0n1", "SYSTEM-2"), ("nvme1n1", "BACKUP-3")];

#[test]
#[ignore = "slow; needs machines"]
fn only_the_disk_that_a_person_has_confirmed_is_written_to() {
    let mut config = Config::new(1, 0);
    config.machine(NAME).insert("disk".into(), "serial:SYSTEM-2".into());
    let cluster = Cluster::new(Mode::Installer, config.clone());
    let (provisioner, machine) = (&cluster.provisioner, cluster.machine(1));
    let says = |what: &str| cluster.wait_for(NAME, what, |it| it.says(what));
    put_disks_with_data(machine);
    let written = || DISKS.map(|(disk, _)| changed(machine, disk));
    let before = written();
    let (ended, end) = channel();
    boot(machine, move |boot| drop(ended.send(boot.end)));
    says("--wipe");
    provisioner.refused(&["node", "install", NAME]);
    assert_eq!(written(), before, "nothing is written without an order");

    let plan = || {
        let plan = provisioner.json(&["plan", NAME, "-o", "json"]);
        let disks = plan[0]["disks"].as_array().unwrap();
        let chosen: Vec<_> = disks.iter().filter(|disk| disk["chosen"] == true).collect();
        assert!(disks.len() == 3 && chosen.len() == 1 && chosen[0]["serial"] == "SYSTEM-2", "{plan:#}");
        chosen[0]["plan_id"].as_str().unwrap().to_owned()
    };
    let confirm = |id: &str| provisioner.must(&["node", "install", NAME, "--wipe", id]);
    // The provisioner does not know yet what is on the disk now.
    File::options().write(true).open(machine.disk_path()).unwrap().write_all_at(b"new data", 0).unwrap();
    let (before, old) = (written(), plan());
    confirm(&old);
    says("changed after you confirmed plan");
    cluster.wait("there is a new plan", || plan() != old);
    assert_eq!(written(), before, "other data than the confirmed is kept");
    confirm(&plan());
    assert_eq!(end.recv_timeout(LIMIT).as_deref(), Ok("restart"));
    machine.power_off();
    assert_eq!(read_marker(machine).state, MarkerState::Installed);
    let installed = written();
    assert_ne!(installed[1], before[1]);
    assert_eq!([installed[0], installed[2]], [before[0], before[2]], "the other disks were written to");

    provisioner.stop();
    provisioner.lose_everything();
    provisioner.init(&config).unwrap();
    cluster.register(Mode::Installer);
    provisioner.serve();
    cluster.admit().unwrap();
    machine.trust(provisioner);
    boot(machine, drop);
    says("marker of another cluster");
    assert_eq!(written(), installed, "the new cluster has changed the disk");
}

/// The time of the last write to a disk.
fn changed(machine: &Container, disk: &str) -> (i64, i64) {
    let facts = fs::metadata(machine.path("dev").join(disk)).unwrap();
    (facts.mtime(), facts.mtime_nsec())
}

fn put_disks_with_data(machine: &Container) {
    let size = fs::metadata(machine.disk_path()).unwrap().len();
    for (n, (disk, serial)) in DISKS.into_iter().enumerate() {
        for (path, text) in [
            ("size", (size / 512).to_string().as_str()),
            ("dev", &format!("259:{}", 4242 + n)),
            ("removable", "0"),
            ("queue/rotational", "0"),
            ("queue/logical_block_size", "512"),
            ("device/serial", serial),
            ("device/type", "MMC"),
            ("wwid", &format!("eui.{n:016x}")),
        ] {
            machine.put(&format!("sys/block/{disk}/{path}"), text.as_bytes());
        }
        let path = machine.path("dev").join(disk);
        let file = File::options().create(true).truncate(false).write(true).open(&path).unwrap();
        file.set_len(size).unwrap();
        if n == 0 {
            must(Command::new("mke2fs").args(["-q", "-F", "-t", "ext4", "-L", "photos"]).arg(&path));
        } else {
            // Data without a partition table or a file system that could be recognised.
            [0, 64 << 20, size / 2].iter().for_each(|at| file.write_all_at(&[0x5a; 1 << 20], *at).unwrap());
        }
    }
}
