//! A blank machine is installed under a signed order, and the node image's own systemd makes it a ready node.

use muster_protocol::keys::SecretKey;
use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::wait::{LIMIT, clock_ms};

/// Its LAN has no router, and k3s does not start without a default route.
#[test]
#[ignore = "slow; needs machines"]
fn a_blank_machine_is_installed_and_its_own_systemd_makes_it_a_ready_node() {
    let cluster = Cluster::new(Mode::Light, Config::new(1, 0));
    let machine = cluster.machine(1);
    let wait_until_ready = |since: u64| {
        cluster.wait_for(&machine.name, "it is ready", |it| {
            machine.status().is_some() && it.is_ready_since(since)
        });
    };
    let power_on = || {
        let since = clock_ms();
        machine.power_on();
        wait_until_ready(since);
        // Only the installed system's own systemd-networkd can have made it.
        let routes = machine.netns.ip(&["route", "show", "default"]).unwrap();
        assert!(routes.starts_with("default dev eth0 proto static scope link"), "{routes}");
    };
    power_on();
    crate::kubernetes::contract::check(machine, &machine.name);
    let stages = cluster.provisioner.status().machines.remove(0).stages;
    let is_of_this_boot = stages.iter().all(|stage| stage.step != "kernel" && stage.ms < 300_000);
    assert!(is_of_this_boot, "the host's uptime is in {stages:#?}");
    an_interface_with_the_mac_of_the_port_gets_no_address(&cluster);
    let kept = "/mnt/kept /srv/kept /opt/cni/bin/kept /etc/cni/net.d/kept";
    machine.run(&format!("touch {kept}; sync"));
    crate::logs::are_followed_across(&cluster, machine, || {
        machine.power_off();
        power_on();
    });
    let checked = cluster.provisioner.check(&["check"], LIMIT).unwrap().stderr;
    assert!(!checked.contains("choices are final"), "it is too late for them: {checked}");
    machine.run(&format!("ls {kept}"));
    // A container cannot set sysctls, so this reads what systemd would set. The last line counts.
    let sysctls = machine.run("/usr/lib/systemd/systemd-sysctl --cat-config");
    for (name, value) in [("kernel.panic =", "10"), ("vm.overcommit_memory =", "1")] {
        let set = sysctls.lines().rev().find_map(|line| line.strip_prefix(name));
        assert_eq!(set.map(str::trim), Some(value), "{sysctls}");
    }
    machine.power_off();
    assert_eq!(machine.installs(), 1);

    // Its disk comes into a machine that has been another node.
    let other = SecretKey::from_seed([77; 32]);
    machine.set_key(&other);
    let since = clock_ms();
    machine.power_on();
    let accept = format!("muster node accept-disk {} {}", machine.name, other.public().fingerprint());
    cluster.wait_for(&machine.name, "the disk must be accepted", |it| it.says(&accept));
    assert_eq!(machine.key().unwrap().seed(), other.seed(), "the machine keeps its own key");
    cluster.provisioner.must(&accept.split(' ').skip(1).collect::<Vec<_>>());
    wait_until_ready(since);
}

/// A VLAN always has its port's MAC. Not every kernel has VLANs, so a bridge stands in for one.
fn an_interface_with_the_mac_of_the_port_gets_no_address(cluster: &Cluster) {
    let machine = cluster.machine(1);
    let ip = |line: &str| machine.netns.ip(&line.split(' ').collect::<Vec<_>>()).unwrap();
    ip(&format!("link add iot index 4242 up address {} type bridge", rig::lan::mac(1)));
    ip("link add pod0 up master iot type veth peer name pod1");
    ip("link set pod1 up");
    let state = || machine.run("cat /run/systemd/netif/links/4242 2>/dev/null || true");
    cluster.wait("systemd-networkd leaves it alone", || state().contains("ADMIN_STATE=unmanaged"));
    assert_eq!(ip("-4 address show dev iot").trim(), "");
    ip("link delete pod0");
    ip("link delete iot");
}
