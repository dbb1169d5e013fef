//! What an owner has before `muster up`: undeclared machines, an installed Muster, and releases to download.

use crate::child::{Child, input};
use crate::cluster::Cluster;
use crate::config::{Declared, name};
use crate::container::blank::KVM_DEVICES;
use crate::container::{Container, Disk};
use crate::downloads::{MIRROR, add_kata_release, serve_k3s_release};
use crate::lan::{address, dhcp, mac};
use crate::programs::{built, node_image, strip};
use crate::wait::wait;
use muster_protocol::ids::Arch;
use netns::{Netns, must};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The machine that has Windows.
pub const WINDOWS: u8 = 2;
/// The hosts that keep their OS.
pub const ADOPTED: [u8; 3] = [SPARKS[0], SPARKS[1], RTX_HOST];
const SPARKS: [u8; 2] = [5, 6];
const RTX_HOST: u8 = 7;

/// Makes a running host pretend to have a GPU. These mounts exist only in the container.
pub const ADD_GPU: &str = "for d in /sys/bus /sys/module /proc/driver; do mount -t tmpfs tmpfs $d; done
    mkdir -p /sys/bus/pci/devices/0000:01:00.0 /sys/module/nvidia /proc/driver/nvidia/gpus/0000:01:00.0
    cd /sys/bus/pci/devices/0000:01:00.0; echo 0x10de >vendor; echo 0x2684 >device; echo 0x030000 >class
    touch /proc/driver/nvidia/gpus/0000:01:00.0/information /usr/bin/nvidia-container-runtime";

/// Adds four PCs that are off, and three hosts that begin to boot. [`equip_adopted_hosts`] completes those.
pub fn add_seven_machines(cluster: &mut Cluster, kubernetes: Option<&PathBuf>) {
    add_machines(cluster, kubernetes);
    for pc in &cluster.containers {
        KVM_DEVICES.iter().for_each(|device| pc.put(device, b""));
    }
    start_hosts(cluster, &ADOPTED, kubernetes);
}

/// Makes them two DGX Sparks and an RTX host, once they run. Files stand in for KVM and, if there are pods, for GPUs.
pub fn equip_adopted_hosts(cluster: &Cluster) {
    for host in ADOPTED.map(|n| cluster.machine(n)) {
        wait_until_booted(host);
        host.run(&format!("cd / && touch {}", KVM_DEVICES.join(" ")));
        let has_gpu = host.kubernetes.is_some();
        if SPARKS.contains(&host.n) {
            host.mount_spark_hardware(has_gpu);
        } else if has_gpu {
            host.run(ADD_GPU);
        }
    }
}

/// Adds hosts with their own OS, and returns when they have booted.
pub fn add_running_hosts(cluster: &mut Cluster, numbers: &[u8], kubernetes: Option<&PathBuf>) {
    start_hosts(cluster, numbers, kubernetes);
    numbers.iter().for_each(|n| wait_until_booted(cluster.machine(*n)));
}

fn start_hosts(cluster: &mut Cluster, numbers: &[u8], kubernetes: Option<&PathBuf>) {
    for n in numbers {
        let host = add_undeclared(cluster, *n, Disk::Kept, kubernetes);
        host.disable_firewall();
        host.power_on();
    }
}

fn wait_until_booted(host: &Container) {
    let has_booted =
        || host.inside("systemctl").args(["is-active", "ssh"]).output().unwrap().status.success();
    wait(&format!("{} runs", address(host.n)), has_booted);
}

/// Adds four PCs that are off, and the LAN's DHCP server.
pub fn add_machines(cluster: &mut Cluster, kubernetes: Option<&PathBuf>) {
    add_empty_machines(cluster, 4, kubernetes);
    put_windows(cluster.machine(WINDOWS));
}

/// The same for any number of PCs, all with an empty disk.
pub fn add_empty_machines(cluster: &mut Cluster, count: u8, kubernetes: Option<&PathBuf>) {
    cluster.lan.start_dhcp(&dhcp::servers()).unwrap();
    for n in 1..=count {
        add_undeclared(cluster, n, Disk::Blank, kubernetes);
    }
}

pub fn add_undeclared<'a>(
    cluster: &'a mut Cluster,
    n: u8,
    disk: Disk,
    kubernetes: Option<&PathBuf>,
) -> &'a Container {
    let declared = Declared { mac: vec![mac(n).to_string()], ..Declared::new(&name(n), "", "") };
    let machine = cluster.add_container(&declared, disk).unwrap();
    machine.kubernetes = kubernetes.cloned();
    machine
}

/// Writes what `make dist` does. `muster` looks for the agent and the parts of the images beside itself.
pub fn write_dist(dist: &Path) {
    crate::images::real_parts(dist, &node_image().unwrap());
    std::fs::hard_link(built("muster"), dist.join("muster")).unwrap();
}

/// Adoption runs the agent, so the placeholder of [`write_dist`] does not do. Both architectures get this host's.
pub fn add_real_agent(dist: &Path) {
    for arch in Arch::ALL {
        strip("muster-agent", &dist.join(format!("muster-agent-{arch}")));
    }
}

/// Serves stand-ins for this k3s and for the default Kata on `host`.
pub fn start_mirror(cluster: &Cluster, host: &Netns, k3s: &str) -> Child {
    let releases = cluster.dir.join("releases");
    add_kata_release(&releases, "4.1.0");
    serve_k3s_release(host, &releases, k3s)
}

/// Installs Muster on the rig's provisioner, and returns the mirror.
pub fn install_on_provisioner(cluster: &Cluster, k3s: &str) -> Child {
    write_dist(&cluster.dir.join("dist"));
    cluster.provisioner.use_program(&cluster.dir.join("dist/muster")).unwrap();
    start_mirror(cluster, &cluster.provisioner.netns, k3s)
}

/// `muster ARGS` with that mirror, and without the SSH keys of whoever runs the test.
pub fn muster_command(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = cluster.provisioner.muster(args);
    command.env("MUSTER_RELEASES", MIRROR).env("HOME", &cluster.provisioner.dir).env_remove("SUDO_USER");
    command
}

/// Windows's partitions and the signatures of its file systems, without its files.
pub fn put_windows(machine: &Container) {
    let table = "label: gpt\nstart=1MiB, size=100MiB, type=uefi\nsize=16MiB, type=E3C9E316-0B5C-4DB8-817D-F92DF00215AE\n\
                 type=EBD0A0A2-B9E5-4433-87C0-68B6B72699C7\n";
    must(Command::new("sfdisk").arg("--quiet").arg(machine.disk_path()).stdin(input(table)));
    let disk = File::options().write(true).open(machine.disk_path()).unwrap();
    disk.write_all_at(b"FAT32   ", (1 << 20) + 82).unwrap();
    disk.write_all_at(b"NTFS    ", (117 << 20) + 3).unwrap();
}
