//! Fault test `custom-image`: `[image]` of `cluster.toml` brings a kernel argument, a package and the backports kernel to the
//! only server. Then it gets an argument with which its kernel panics, and rolls back.

use super::machine::{LONG, passed};
use super::new_system::{address, running_kernel, settle, start};
use super::{Passed, say};
use crate::site::{Site, parts};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::path::Path;

/// An option of a driver that PID 1 loads. The kernel does not apply it by itself.
const ARGUMENT: &str = "virtio-net.napi_weight=48";
const OPTION_FILE: &str = "/sys/module/virtio_net/parameters/napi_weight";
/// The kernel does not unpack its initramfs, so it panics before PID 1.
const FATAL: &str = "initcall_blacklist=populate_rootfs";
/// Fails unless the node has what Longhorn and Intel's GPUs need.
const WORKLOADS: &str = "set -ex; for p in bash curl findmnt grep awk blkid lsblk cryptsetup dmsetup mount.nfs4; do command -v $p; done; \
     for m in iscsi_tcp dm_crypt nfs; do grep -q \"^$m \" /proc/modules; done; grep -q ^CONFIG_NFS_V4_2=y /boot/config-$(uname -r); \
     for d in / /var; do findmnt -no PROPAGATION $d | grep -q shared; done; mkdir -p /var/lib/longhorn; \
     systemctl is-active iscsid.socket; systemctl start iscsid; iscsiadm -m node -T iqn.2026-01.test:a -p 127.0.0.1 -o new; \
     modprobe -a i915 xe; test -s /lib/firmware/i915/tgl_guc_70.bin";

pub(super) fn run_test(site: &mut Site, bin: &Path) -> Result<Passed> {
    let since = start(site)?;
    settle(site, since)?;
    let stable = running_kernel(site)?;
    site.provisioner.ssh(&address(site)?, WORKLOADS).context("the default image")?;

    declare(site, &[ARGUMENT])?;
    let refused = site.provisioner.run(&["apply", "--system", "--yes"], LONG)?;
    let names_the_command = refused.stderr.contains("muster image build --fresh");
    ensure!(
        refused.code == Some(1) && names_the_command,
        "the default image was not refused: {}",
        refused.stderr
    );
    roll_out(site, bin)?;
    let since = start(site)?;
    let (custom, command_line) = settle(site, since)?;
    let backports = running_kernel(site)?;
    ensure!(command_line.contains(ARGUMENT), "its command line is {command_line}");
    let value = site.provisioner.ssh(&address(site)?, &format!("cat {OPTION_FILE}"))?;
    ensure!(value.trim() == "48", "despite {ARGUMENT}, the driver has {value}");
    let script = format!("grep -q bpo /proc/version && htop --version && {WORKLOADS}");
    site.provisioner.ssh(&address(site)?, &script).with_context(|| format!("with kernel {backports}"))?;
    say(&format!("it runs kernel {backports} instead of {stable}, with {ARGUMENT} and htop"));

    declare(site, &[ARGUMENT, FATAL])?;
    roll_out(site, bin)?;
    let since = start(site)?;
    site.hear(since, "Kernel panic", LONG)?;
    site.vm().wait_off(LONG).context("it did not reboot automatically")?;
    let since = start(site)?;
    let (now, command_line) = settle(site, since)?;
    ensure!(now.running.id == custom.running.id && !command_line.contains(FATAL), "it runs {now:?}");
    let tried = now.other.context("its inactive slot is empty")?.system.id;
    ensure!(tried.image == custom.running.id.image, "more than the kernel arguments changed");
    let status = site.provisioner.run(&["status", "--verbose"], LONG)?.stdout.replace("\n    ", " ");
    ensure!(status.contains("the rollout has stopped") && status.contains("has not reached"), "{status}");
    site.one_install()?;
    let line =
        format!("an argument, a package and kernel {backports} arrived; a fatal argument was rolled back");
    passed(line, json!({ "stable": stable, "backports": backports }))
}

fn declare(site: &Site, kernel_args: &[&str]) -> Result<()> {
    site.provisioner.edit(|config| {
        config.set("image", "kernel_args", kernel_args.to_vec());
        config.set("image", "packages", vec!["htop"]);
        config.set("image", "kernel", "backports");
    });
    site.provisioner.check(&["apply", "--yes"], LONG).map(drop)
}

/// Returns when the machine restarts for its trial, which ends QEMU.
fn roll_out(site: &Site, bin: &Path) -> Result<()> {
    register_parts(site, bin, "custom-image")?;
    site.provisioner.check(&["apply", "--system", "--yes", "--allow-older"], LONG)?;
    site.vm().wait_off(LONG).context("it did not reboot")
}

/// The provisioner's LAN has no Debian mirror, so scripts/faults.sh has built the parts of this test as another host would.
pub(super) fn register_parts(site: &Site, bin: &Path, test: &str) -> Result<()> {
    let arch = site.vm().spec().arch;
    let folder = bin.join(test);
    let agent = format!("muster-agent-{arch}");
    std::fs::copy(bin.join(&agent), folder.join(&agent)).context("scripts/faults.sh builds the parts")?;
    let folder = std::path::absolute(folder)?.display().to_string();
    site.provisioner.check(&parts::build(arch, &["--parts".into(), folder]), LONG).map(drop)
}
