//! `muster up` installs machines whose disks have no serial number. One has two equal disks, which later swap ports.
//! For comparison, a server has two disks with serial numbers, and the operator chooses the one with data.

use super::{TABLE, add_machines, install_on_provisioner, muster_command, operate, put_windows};
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, K3S, name};
use rig::container::Container;
use rig::terminal::Terminal;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

#[test]
#[ignore = "slow; needs machines, sfdisk"]
fn only_the_chosen_disk_is_installed_and_reinstalled() {
    Mode::Light.requirements().unwrap();
    let mut cluster = Cluster::temporary();
    add_machines(&mut cluster, None);
    for n in [1, 2, 4] {
        connect_without_serial(cluster.machine(n), "nvme0n1", 1);
    }
    let server = cluster.machine(3);
    put_windows(server);
    server.add_data_disk("SPARE");
    let worker = cluster.machine(4);
    worker.add_data_disk("");
    connect_without_serial(worker, "sda", 2);

    let muster = &cluster.provisioner;
    let _mirror = install_on_provisioner(&cluster, K3S);
    let terminal = Terminal::start(muster_command(&cluster, &["up", "--no-doctor", "--no-kata"])).unwrap();
    // The server has no `sdz`, so the question is repeated.
    let answers = ["3 disk sdz", "3 disk /dev/nvme0n1", "4 disk nvme0n1"].map(|change| (TABLE, change));
    assert_eq!(operate(&cluster, &terminal, &answers, |_| false), Some(0));
    assert!(terminal.raw().contains("not checked: a stand-in runs no pods"));
    assert!(terminal.raw().contains(&format!("of {} has data", name(3))));
    assert!(Config::read(&muster.config_file()).unwrap().machine(&name(3)).get("disk").is_some());
    assert_eq!(server.path("dev/sda").metadata().unwrap().blocks(), 0, "the empty disk was written to");
    assert!(Config::read(&muster.config_file()).unwrap().machine(&name(4)).get("disk").is_none());

    // The provisioner learns of this only when the machine restarts for its reinstall.
    connect_without_serial(worker, "nvme0n1", 2);
    connect_without_serial(worker, "sda", 1);
    muster.must(&["node", "reinstall", &name(4), "--yes"]);
    cluster.wait("it is reinstalled", || worker.count("agent.log", "step mark done") == 2);
    assert_eq!(worker.path("dev/sda").metadata().unwrap().blocks(), 0, "the other disk was written to");
}

fn connect_without_serial(machine: &Container, disk: &str, slot: u8) {
    let device = format!("devices/pci0000:00/0000:00:0{slot}.0");
    let link = machine.path(&format!("sys/block/{disk}/device"));
    machine.put(&format!("sys/block/{disk}/wwid"), b"");
    fs::create_dir_all(machine.path("sys").join(&device)).unwrap();
    fs::remove_dir_all(&link).unwrap();
    symlink(format!("../../{device}"), link).unwrap();
}
