//! A node gets a new disk, beside a second one with data. `cluster.toml` names the dead one.

use super::{Needs, Row, Site};
use rig::container::blank::DATA_DISK;
use std::fs::{self, File};
use std::io::Write;

pub(super) const ROW: Row = Row { name: "new_disk", needs: Needs { worker: true, ..Needs::ONE_SERVER }, run };

fn run(site: &mut Site) {
    let node = site.worker_name();
    let machine = site.machine_of(&node);
    let muster = &site.cluster.provisioner;
    muster.edit(|config| {
        drop(config.machine(&node).insert("disk".into(), format!("serial:DISK-{}", machine.n).into()))
    });
    muster.must(&["apply", "--yes"]);

    machine.power_off();
    machine.empty_disk();
    machine.put("sys/block/nvme0n1/device/serial", b"NEW-DISK");
    machine.put("sys/block/nvme0n1/wwid", b"eui.00000000000000ff");
    machine.add_data_disk("PHOTOS");
    let mut second = File::options().write(true).open(machine.path(DATA_DISK)).unwrap();
    second.write_all(b"holiday photos").unwrap();
    let last_write = || second.metadata().unwrap().modified().unwrap();
    let before = last_write();
    machine.power_on();
    site.cluster.wait_for(&node, "it waits in the installer", |it| it.state.as_deref() == Some("waiting"));

    let mut operator = site.operator();
    assert_eq!(operator.follow_hints_until_ready(&node), [format!("muster node reinstall {node}")]);
    assert!(operator.transcript().contains("PHOTOS, 24.0 GiB) has data"));
    assert!(fs::read_to_string(muster.config_file()).unwrap().contains("disk = \"serial:NEW-DISK\""));
    assert_eq!(last_write(), before, "the second disk is untouched");
}
