//! An emulated arm64 host like a small Raspberry Pi installs an x86-64 machine. Prints the peak memory for docs/bench.md.

use super::{Site, build, mirror, packaged};
use netns::must;
use rig::child::Child;
use rig::or_panic;
use std::fs::{self, File};
use std::process::Command;

/// As in `arm64-host.sh`.
const ADDRESS: &str = "10.77.0.20";
/// For each process: half of the host's memory.
const LIMIT_MIB: u64 = 256;
/// A release that only the mirror has.
const LARGE: &str = "v1.36.99+k3s1";

#[test]
#[ignore = "soak: run `make package` first"]
fn an_arm64_host_with_512_mib_installs_an_x86_64_machine() {
    let site = Site::new();
    let (cluster, muster) = (&site.cluster, &site.cluster.provisioner);
    let _qemu = boot(&site);
    let run = |script: &str| or_panic(muster.ssh(ADDRESS, script));
    cluster.wait("the host answers", || muster.ssh(ADDRESS, "true").is_ok());
    assert_eq!(run("uname -m; getconf PAGESIZE; stat -f -c %T /tmp"), "aarch64\n16384\ntmpfs\n");
    run("dpkg --install muster.deb && cp cluster.toml /etc/muster");
    site.reach_muster_with(&format!("ssh {ADDRESS} muster"));
    muster.must(&["init"]);
    run("systemctl enable --now muster");

    let check = |what: &str, kib: &str| {
        let kib: u64 = kib.trim().parse().unwrap();
        cluster.note(&format!("{what}: peak RSS {:.1} MiB", kib as f64 / 1024.0));
        assert!(kib <= LIMIT_MIB << 10, "{what} needs {kib} KiB");
    };
    // Without a writable temporary directory, nothing large can be in its memory.
    run("mount -o remount,ro /tmp");
    let measure = |what, args: &str| {
        check(what, &run(&format!("/usr/bin/time -o rss -f %M muster {args} >&2 && cat rss")))
    };
    measure("image build", "image build");
    measure("fetch", &format!("fetch {}", mirror()));
    site.install();
    add_large_release(&site);
    measure("fetch of 1 GB", &format!("fetch --k3s {LARGE} {}", mirror()));
    let status = run("cat /proc/$(systemctl show --value -p MainPID muster)/status");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    check("serve", peak.unwrap());
    assert_eq!(
        run("systemctl show --value -p NRestarts muster; grep oom_kill /proc/vmstat"),
        "0\noom_kill 0\n"
    );
}

/// Its disk has the package and `cluster.toml` in /root.
fn boot(site: &Site) -> Child {
    let (cluster, system) = (&site.cluster, build("tests/system/arm64-host.sh"));
    let (root, disk) = (cluster.dir.join("root"), cluster.dir.join("disk"));
    must(Command::new("cp").arg("-a").args([&system.join("root"), &root]));
    fs::copy(packaged("muster_", "_arm64.deb"), root.join("root/muster.deb")).unwrap();
    fs::copy(cluster.provisioner.config_file(), root.join("root/cluster.toml")).unwrap();
    fs::write(root.join("root/.ssh/authorized_keys"), or_panic(cluster.provisioner.public_key())).unwrap();
    must(Command::new("mke2fs").args(["-q", "-t", "ext4", "-d"]).args([&root, &disk]).arg("4G"));
    fs::remove_dir_all(root).unwrap();

    let tap = or_panic(cluster.lan.add_tap());
    let options = format!(
        "-machine virt -accel tcg -cpu max,pauth=off,sve=off -m 512M -nodefaults -display none -serial stdio -no-reboot \
         -device virtio-rng-pci -netdev tap,id=lan,ifname={},script=no,downscript=no \
         -device virtio-net-pci,netdev=lan,romfile= -drive file=disk,format=raw,if=virtio,cache=unsafe",
        tap.name()
    );
    let mut qemu = cluster.lan.hub().command("qemu-system-aarch64");
    qemu.current_dir(&cluster.dir).args(options.split(' '));
    qemu.arg("-kernel").arg(system.join("kernel")).arg("-initrd").arg(system.join("initrd"));
    qemu.args(["-append", "console=ttyAMA0 panic=1 systemd.mask=serial-getty@ttyAMA0.service"]);
    or_panic(Child::start("QEMU", qemu, &cluster.dir.join("console")))
}

fn add_large_release(site: &Site) {
    let dir = site.releases.join("k3s-io/k3s/releases/download").join(LARGE);
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("k3s"), "never started").unwrap();
    File::create(dir.join("k3s-airgap-images-amd64.tar.zst")).unwrap().set_len(1_000_000_000).unwrap();
    must(Command::new("sh").current_dir(dir).args(["-c", "sha256sum k3s* >sha256sum-amd64.txt"]));
}
