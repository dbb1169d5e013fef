//! Somebody else's PC netboots during a discovery window.

use super::boot::boot;
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, Declared};
use rig::container::Disk;
use rig::programs::built;
use rig::wait::LIMIT;
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc::channel;

#[test]
#[ignore = "slow; needs machines"]
fn a_dismissed_machine_restarts_unchanged_and_gets_no_second_answer() {
    let mut cluster = Cluster::new(Mode::Installer, Config::new(1, 0));
    let pc =
        Declared { mac: vec!["02:00:00:00:00:09".into()], ..Declared::new("mini-pc-9", "mini-pc", "worker") };
    cluster.add_container(&pc, Disk::Blank).unwrap();
    let (muster, pc) = (&cluster.provisioner, cluster.machine(9));
    muster.must(&["discovery", "open"]);
    assert!(muster.status_text().contains("discovery window open until"));
    pc.try_netboot("--http-boot").unwrap();
    let (ended, end) = channel();
    boot(pc, move |boot| drop(ended.send(boot.end)));
    let listed = || muster.json(&["discovery", "list", "-o", "json"])[0]["key"].as_str().map(str::to_owned);
    cluster.wait("it is listed", || listed().is_some());
    let shown = muster.must(&["discovery", "list"]);
    assert!(shown.contains("LENOVO 11JN") && shown.contains("DISK-9, 24.0 GiB): empty"), "{shown}");

    muster.must(&["discovery", "dismiss", &listed().unwrap()]);
    assert_eq!(end.recv_timeout(LIMIT).unwrap(), "restart");
    assert!(pc.key().is_none(), "its firmware has no key");
    assert_eq!(pc.disk_path().metadata().unwrap().blocks(), 0);

    pc.power_off();
    muster.kill();
    muster.serve();
    pc.start(pc.command(built("boot-machine")).arg("--pxe-boot").arg(&pc.dir));
    cluster
        .wait("it gets no answer", || muster.log().contains("it has booted once in this discovery window"));
}
