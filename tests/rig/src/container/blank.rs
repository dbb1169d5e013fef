//! A machine with an empty disk: its hardware as files, and what the installer needs to run.

use super::Container;
use crate::programs::built;
use muster_protocol::keys::SecretKey;
use netns::must;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

pub const DISK_BYTES: u64 = 24 << 30;
/// The boot image's trust file.
pub const TRUST: &str = "etc/muster/trust";
/// If this file exists, the firmware keeps the boot entries that `BootOrder` does not list.
pub const KEEPS_ENTRIES: &str = "firmware-keeps-entries";
/// If this file exists, the firmware and the installer claim to be arm64. It replaces `/proc/sys/kernel/arch`.
pub const CLAIMS_ARM64: &str = "claims-arm64";
/// Names the directory with which `boot-machine` compares a boot file.
pub const ARTIFACTS_VARIABLE: &str = "BOOT_MACHINE_ARTIFACTS";
pub const DISK: &str = "dev/nvme0n1";
/// A second disk, if [`Container::add_data_disk`] has put it in.
pub const DATA_DISK: &str = "dev/sda";
/// If a machine has these as plain files, so does its installed system.
pub const KVM_DEVICES: [&str; 2] = ["dev/kvm", "dev/vhost-vsock"];
const EFIVARS: &str = "sys/firmware/efi/efivars";
/// Where the agent keeps its key until the disk is installed.
const KEY: &str = "MusterNodeKey-5b0f6a2e-9a53-4c1f-8e21-6d7573746572";

impl Container {
    pub(super) fn add_hardware(&self, mac: &str, serial: Option<&str>) {
        let n = self.n;
        for dir in ["proc", "run", "held", "tmp", "dev", "etc/muster"] {
            fs::create_dir_all(self.path(dir)).unwrap();
        }
        for (path, text) in [
            ("sys/block/nvme0n1/size", (DISK_BYTES / 512).to_string().as_str()),
            ("sys/block/nvme0n1/dev", "259:4242"),
            ("sys/block/nvme0n1/removable", "0"),
            ("sys/block/nvme0n1/queue/rotational", "0"),
            ("sys/block/nvme0n1/queue/logical_block_size", "512"),
            ("sys/block/nvme0n1/device/serial", &format!("DISK-{n}")),
            ("sys/block/nvme0n1/wwid", &format!("eui.{n:016x}")),
            ("sys/class/net/eth0/type", "1"),
            ("sys/class/net/eth0/address", mac),
            ("sys/class/net/eth0/carrier", "1"),
            ("sys/class/net/eth0/device/vendor", "0x10ec"),
            ("sys/class/dmi/id/sys_vendor", "LENOVO"),
            ("sys/class/dmi/id/product_name", "11JN"),
            ("sys/class/dmi/id/product_serial", serial.unwrap_or(&format!("DEMO-{n}"))),
        ] {
            self.put(path, text.as_bytes());
        }
        // One entry that boots from the network, as on a new machine.
        self.put(&format!("{EFIVARS}/BootOrder-8be4df61-93ca-11d2-aa0d-00e098032b8c"), &[7, 0, 0, 0, 1, 0]);
        self.empty_disk();
        self.make_device("null", 'c', (1, 3));
        self.copy_program("mke2fs");
        self.copy_program("e2fsck");
    }

    /// Downloads the boot image that the LAN offers to it by PXE. Its next boot has that image's trust file. Returns one line
    /// about it.
    #[track_caller]
    pub fn netboot(&self) -> String {
        crate::or_panic(self.try_netboot("--pxe-boot"))
    }

    /// The same with `--pxe-boot` or `--http-boot`.
    pub fn try_netboot(&self, method: &str) -> anyhow::Result<String> {
        let mut command = self.command(built("boot-machine"));
        // It is missing if the provisioner runs on one of the machines.
        let artifacts = self.dir.with_file_name("provisioner/state/artifacts");
        command.envs(artifacts.exists().then_some((ARTIFACTS_VARIABLE, artifacts)));
        let output = command.arg(method).arg(&self.dir).env("RUST_LIB_BACKTRACE", "0").output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        let cause = error.trim().trim_start_matches("Error: ");
        anyhow::ensure!(output.status.success(), "{} cannot boot from the network: {cause}", self.name);
        Ok(format!("{} {}", self.name, String::from_utf8_lossy(&output.stdout).trim()))
    }

    pub fn pose_as_spark(&self) {
        self.put(CLAIMS_ARM64, b"aarch64\n");
        self.put("sys/class/dmi/id/sys_vendor", b"NVIDIA");
        self.put("sys/class/dmi/id/product_name", b"NVIDIA_DGX_Spark");
    }

    /// Puts in a new disk.
    pub fn empty_disk(&self) {
        File::create(self.disk_path()).unwrap().set_len(DISK_BYTES).unwrap();
    }

    /// Puts in a second, blank disk. It is large enough for an install. The machine must be off.
    pub fn add_data_disk(&self, serial: &str) {
        for (path, text) in
            [("size", &*(DISK_BYTES / 512).to_string()), ("dev", "8:4242"), ("device/serial", serial)]
        {
            self.put(&format!("sys/block/sda/{path}"), text.as_bytes());
        }
        File::create(self.path(DATA_DISK)).unwrap().set_len(DISK_BYTES).unwrap();
    }

    /// Runs `work` while the kernel does not list the disk with this name. The machine must be off before and after.
    pub fn without_disk(&self, name: &str, work: impl FnOnce()) {
        self.rename(&format!("sys/block/{name}"), "unplugged");
        work();
        self.rename("unplugged", &format!("sys/block/{name}"));
    }

    pub fn make_device(&self, name: &str, kind: char, (major, minor): (u64, u64)) {
        let path = self.path("dev").join(name);
        must(Command::new("mknod").arg(path).args([kind.to_string(), major.to_string(), minor.to_string()]));
    }

    /// A program of the host, with its libraries.
    fn copy_program(&self, name: &str) {
        let from = ["/usr/sbin", "/sbin", "/usr/bin"].map(|dir| Path::new(dir).join(name));
        let from = from.iter().find(|path| path.exists()).unwrap_or_else(|| panic!("there is no `{name}`"));
        let libraries = must(Command::new("ldd").arg(from));
        let libraries = libraries.split_whitespace().filter(|word| word.starts_with('/'));
        let files = libraries.map(|library| (library.into(), Path::new(library)));
        for (to, from) in files.chain([(format!("bin/{name}"), from.as_path())]) {
            self.put(&to, b"");
            fs::copy(from, self.path(&to)).unwrap();
        }
    }

    /// The machine's key. `None` until it has made one.
    pub fn key(&self) -> Option<SecretKey> {
        let variable = fs::read(self.key_path()).ok()?;
        Some(SecretKey::from_seed(variable.get(4..)?.try_into().ok()?))
    }

    /// The firmware variable with its key.
    pub fn key_path(&self) -> PathBuf {
        self.path(EFIVARS).join(KEY)
    }

    /// As if its disk came from another machine.
    pub fn set_key(&self, key: &SecretKey) {
        self.put(&format!("{EFIVARS}/{KEY}"), &[&[7, 0, 0, 0], key.seed().as_slice()].concat());
    }

    pub fn disk_path(&self) -> PathBuf {
        self.path(DISK)
    }
}
