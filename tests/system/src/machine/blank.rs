//! Makes a blank machine: its hardware as files, one empty disk, and what the installer needs to run.

use crate::lan::mac;
use crate::machine::Machine;
use crate::programs::built;
use muster_agent::disk::blockdev::BlockDevice;
use muster_agent::disk::device::Disk;
use muster_agent::disk::marker::read_marker;
use muster_agent::disk::plan::{Plan, Sizes, plan};
use muster_protocol::ids::{ClusterId, Number};
use muster_protocol::keys::SecretKey;
use muster_protocol::marker::Marker;
use netns::{Netns, must};
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const DISK_BYTES: u64 = 24 << 30;
const DISK: &str = "dev/nvme0n1";
const EFIVARS: &str = "sys/firmware/efi/efivars";
/// Where the agent keeps its key until the disk is installed.
const KEY: &str = "MusterNodeKey-5b0f6a2e-9a53-4c1f-8e21-6d7573746572";

impl Machine {
    pub fn blank(n: u8, folder: PathBuf, netns: Netns, trust: &Path) -> Self {
        let machine = Self::new(n, folder, netns);
        for folder in ["proc", "run", "held", "tmp", "dev"] {
            fs::create_dir_all(machine.path(folder)).unwrap();
        }
        machine.put("etc/muster/trust", &fs::read(trust).unwrap());
        for (path, text) in [
            ("sys/block/nvme0n1/size", (DISK_BYTES / 512).to_string().as_str()),
            ("sys/block/nvme0n1/dev", "259:4242"),
            ("sys/block/nvme0n1/removable", "0"),
            ("sys/block/nvme0n1/queue/rotational", "0"),
            ("sys/block/nvme0n1/queue/logical_block_size", "512"),
            ("sys/block/nvme0n1/device/serial", "S4EWNX0R123456"),
            ("sys/block/nvme0n1/wwid", "eui.0025385711b2c3d4"),
            ("sys/class/net/eth0/type", "1"),
            ("sys/class/net/eth0/address", &mac(n).to_string()),
            ("sys/class/net/eth0/carrier", "1"),
            ("sys/class/net/eth0/device/vendor", "0x10ec"),
            ("sys/class/dmi/id/sys_vendor", "LENOVO"),
            ("sys/class/dmi/id/product_name", "11JN"),
            ("sys/class/dmi/id/product_serial", "PF0LAB01"),
        ] {
            machine.put(path, text.as_bytes());
        }
        // One entry that boots from the network, as on a new machine.
        machine
            .put(&format!("{EFIVARS}/BootOrder-8be4df61-93ca-11d2-aa0d-00e098032b8c"), &[7, 0, 0, 0, 1, 0]);
        machine.empty_disk();
        machine.make_device("null", 'c', (1, 3));
        machine.copy_program("mke2fs");
        machine.copy_program("e2fsck");
        machine
    }

    /// Gives it numbers that no other machine has.
    pub fn set_hardware(&self, mac: &str, serial: Option<&str>) {
        let n = self.n;
        let serial = serial.map_or_else(|| format!("DEMO-{n}"), str::to_owned);
        self.put("sys/class/net/eth0/address", mac.as_bytes());
        self.put("sys/class/dmi/id/product_serial", serial.as_bytes());
        self.put("sys/block/nvme0n1/device/serial", format!("DISK-{n}").as_bytes());
        self.put("sys/block/nvme0n1/wwid", format!("eui.00000000000000{n:02x}").as_bytes());
    }

    /// Puts in a new disk.
    pub fn empty_disk(&self) {
        File::create(self.disk_path()).unwrap().set_len(DISK_BYTES).unwrap();
    }

    fn make_device(&self, name: &str, kind: char, (major, minor): (u64, u64)) {
        let path = self.path("dev").join(name);
        must(Command::new("mknod").arg(path).args([kind.to_string(), major.to_string(), minor.to_string()]));
    }

    /// A program of this computer, with its libraries.
    fn copy_program(&self, name: &str) {
        let from = ["/usr/sbin", "/sbin", "/usr/bin"].map(|folder| Path::new(folder).join(name));
        let from = from.iter().find(|path| path.exists()).unwrap_or_else(|| panic!("there is no `{name}`"));
        let libraries = must(Command::new("ldd").arg(from));
        let libraries = libraries.split_whitespace().filter(|word| word.starts_with('/'));
        let files = libraries.map(|library| (library.into(), Path::new(library)));
        for (to, from) in files.chain([(format!("bin/{name}"), from.as_path())]) {
            self.put(&to, b"");
            fs::copy(from, self.path(&to)).unwrap();
        }
    }

    /// Boots it, and calls `ended` when the boot has ended.
    pub fn boot(&self, ended: impl FnOnce(Boot) + Send + 'static) {
        let mut command = self.command(built("boot-machine"));
        let mut stdout = self.start(command.arg(&self.folder).stdout(Stdio::piped())).unwrap();
        std::thread::spawn(move || {
            let mut text = String::new();
            let read = stdout.read_to_string(&mut text);
            ended(Boot::parse(&text, read.is_ok()));
        });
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

    pub fn marker(&self) -> Option<Marker> {
        read_marker(&mut self.disk()).unwrap()
    }

    /// Reads from the disk, not from a cache.
    pub fn read(&self, offset: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.disk().read_at(offset, &mut bytes).unwrap();
        bytes
    }

    fn disk(&self) -> BlockDevice {
        BlockDevice::read_only(&self.disk_path(), 512).unwrap()
    }

    pub fn disk_path(&self) -> PathBuf {
        self.path(DISK)
    }

    pub fn plan(&self, cluster: ClusterId, order: Number) -> Plan {
        plan(DISK_BYTES, 512, &Sizes::STANDARD, cluster, order).unwrap()
    }

    /// Makes the device of the data partition, which PID 1 mounts. On a real machine the kernel does this.
    pub fn find_data_partition(&self, plan: &Plan) -> LoopDevice {
        let bytes = &plan.data.bytes;
        let (start, length) = (bytes.start.to_string(), (bytes.end - bytes.start).to_string());
        let found = must(
            Command::new("losetup")
                .args(["--find", "--show", "--offset", &start, "--sizelimit", &length])
                .arg(self.disk_path()),
        );
        let device = LoopDevice(found.trim().into());
        let number = fs::metadata(&device.0).unwrap().rdev();
        self.make_device("nvme0n1p4", 'b', (nix::sys::stat::major(number), nix::sys::stat::minor(number)));
        device
    }
}

/// How a boot ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Boot {
    /// `restart`, or `boot` and its slots; empty if the process was killed.
    pub end: String,
    pub bytes_written: u64,
}

impl Boot {
    fn parse(text: &str, complete: bool) -> Self {
        let mut lines = text.lines().filter(|_| complete);
        let end = lines.next().unwrap_or_default().to_owned();
        let written = lines.next().and_then(|line| line.strip_prefix("wrote ")?.parse().ok());
        Self { end, bytes_written: written.unwrap_or(0) }
    }
}

/// Dropping it detaches the device.
pub struct LoopDevice(PathBuf);

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let detached = Command::new("losetup").arg("--detach").arg(&self.0).status();
        if !std::thread::panicking() {
            assert!(detached.unwrap().success());
        }
    }
}
