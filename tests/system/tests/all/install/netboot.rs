//! A machine gets nothing to start unless the provisioner sends it the right boot file.

use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::container::blank::TRUST;
use std::fs;
use std::os::unix::fs::FileExt;

#[test]
#[ignore = "slow; needs machines"]
fn a_blocked_port_or_wrong_bytes_end_the_network_boot_with_the_cause() {
    let cluster = Cluster::new(Mode::Installer, Config::new(1, 0));
    let machine = cluster.machine(1);
    assert!(machine.netboot().contains("by PXE and TFTP"));
    let digest = muster_protocol::ids::Digest::of(&fs::read(machine.path("boot.efi")).unwrap());
    fs::remove_file(machine.path(TRUST)).unwrap();
    let assert_fails_with = |cause: &str| {
        let error = machine.try_netboot("--pxe-boot").unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
        assert!(!machine.path(TRUST).exists());
    };

    for (port, cause) in [(69, "download over TFTP failed"), (4011, "port 4011/udp): no answer")] {
        cluster.lan.drop_port(port, true).unwrap();
        assert_fails_with(cause);
        cluster.lan.drop_port(port, false).unwrap();
    }

    let served = cluster.provisioner.state(&format!("artifacts/{digest}"));
    fs::File::options().write(true).open(served).unwrap().write_all_at(b"damaged", 1 << 20).unwrap();
    assert_fails_with("wrong bytes");
}
