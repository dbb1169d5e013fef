//! Plays the firmware of a container machine: loads a boot image by UEFI HTTP boot, or from the disk.

use crate::lan::PROVISIONER;
use crate::machine::Machine;
use muster::image::uki;
use muster_agent::disk::device::Disk;
use muster_agent::disk::plan::Plan;
use muster_agent::efi::bootentry::Variables;
use muster_agent::efi::efivars::{Efivars, GLOBAL};
use muster_agent::update::esp::{Esp, Folder};
use muster_protocol::build_id::{self, BuildId};
use muster_protocol::dhcp::{MessageType, Op, Packet, code};
use muster_protocol::ids::Mac;
use netns::must;
use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::time::Duration;

const TRUST: &str = "etc/muster/trust";

impl Machine {
    /// Downloads the boot image that somebody offers to this machine. The next boot has its trust file, and takes its kernel
    /// for the one that runs.
    pub fn netboot(&self) {
        // Firmware gets an address by DHCP. These are not in the range of the test's server.
        let address = format!("10.77.0.{}/24", 200 + self.n);
        self.netns.ip(&["address", "add", &address, "dev", "eth0"]).unwrap();
        self.netns.ip(&["route", "add", "default", "via", &PROVISIONER.to_string()]).unwrap();
        let mac: Mac = fs::read_to_string(self.path("sys/class/net/eth0/address")).unwrap().parse().unwrap();
        let url = self.netns.run(move || boot_file(mac)).join().unwrap();
        let file = self.path("boot.efi");
        must(
            self.command("curl").args(["--fail", "--silent", "--show-error", "--output"]).arg(&file).arg(url),
        );
        self.netns.ip(&["address", "flush", "dev", "eth0"]).unwrap();

        load(&self.folder, &fs::read(file).unwrap());
    }
}

/// Loads the boot image that `BootNext` names, and deletes that variable. Without it, loads the one that systemd-boot would.
pub fn load_from_disk(root: &Path, disk: &mut dyn Disk, plan: &Plan) -> anyhow::Result<()> {
    let mut esp = Esp::open(disk, &plan.esp)?;
    let mut folder = Folder::Usual;
    if let Some(mut variables) = Efivars::at(root, GLOBAL) {
        variables.delete("BootCurrent")?;
        drop_unlisted_entries(&mut variables)?;
        if let Some(&[low, high]) = variables.read("BootNext")?.as_deref() {
            variables.delete("BootNext")?;
            variables.write("BootCurrent", &[low, high])?;
            let option = variables.read(&format!("Boot{high:02X}{low:02X}"))?.unwrap_or_default();
            let path =
                Folder::Other.path(&esp.uki_name(Folder::Other)?.unwrap_or_default()).replace('/', "\\");
            let path: Vec<u8> = path.encode_utf16().flat_map(u16::to_le_bytes).collect();
            if option.windows(path.len()).any(|bytes| bytes == path) {
                folder = Folder::Other;
            }
        }
    }
    let name = esp.uki_name(folder)?.unwrap_or_default();
    eprintln!("firmware: starting {}", folder.path(&name));
    load(root, &esp.read(&name)?);
    Ok(())
}

/// Firmware of Lenovo, Dell, HP and ASUS may delete the boot entries that `BootOrder` does not list.
fn drop_unlisted_entries(variables: &mut dyn Variables) -> std::io::Result<()> {
    let order = variables.read("BootOrder")?.unwrap_or_default();
    for name in variables.names()? {
        let number = name.strip_prefix("Boot").and_then(|digits| u16::from_str_radix(digits, 16).ok());
        if number.is_some_and(|number| !order.chunks(2).any(|listed| listed == number.to_le_bytes())) {
            variables.delete(&name)?;
        }
    }
    Ok(())
}

/// Gives the machine what its boot takes from a boot image.
fn load(root: &Path, image: &[u8]) {
    let section = |name| uki::section(image, name).unwrap().unwrap();
    let build = BuildId::find(section(".osrel")).map(|build| build.line()).unwrap_or_default();
    fs::write(root.join("kernel-release"), section(".uname")).unwrap();
    fs::write(root.join(TRUST), trust(section(".initrd"))).unwrap();
    fs::write(root.join(build_id::FILE), build).unwrap();
}

/// Asks until a boot server answers. Returns the URL that it names.
fn boot_file(mac: Mac) -> String {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 68)).unwrap();
    socket.set_broadcast(true).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
    let mut question = Packet::new(Op::Request, 0x1234_5678, mac);
    question.broadcast = true;
    question
        .options
        .set_message(MessageType::Discover)
        .set(code::VENDOR_CLASS, b"HTTPClient:Arch:00016:UNDI:003001")
        .set(code::ARCHITECTURE, &[0, 16]);
    let mut buffer = [0; 2000];
    loop {
        socket.send_to(&question.encode(), (Ipv4Addr::BROADCAST, 67)).unwrap();
        // The router answers, too, but names no file.
        while let Ok(length) = socket.recv(&mut buffer) {
            let answer = Packet::decode(&buffer[..length]).ok().filter(|answer| answer.mac == mac);
            if let Some(url) = answer.as_ref().and_then(|answer| answer.options.text(code::BOOT_FILE)) {
                return url.to_owned();
            }
        }
    }
}

/// The trust file is in the last archive of the initramfs, which is not compressed.
fn trust(initrd: &[u8]) -> &[u8] {
    const HEADER: usize = 110;
    let name = format!("{TRUST}\0");
    let at = initrd.windows(name.len()).rposition(|bytes| bytes == name.as_bytes()).unwrap();
    let header = std::str::from_utf8(&initrd[at - HEADER..at]).unwrap();
    let size = usize::from_str_radix(&header[54..62], 16).unwrap();
    let start = (HEADER + name.len()).next_multiple_of(4) - HEADER;
    &initrd[at + start..][..size]
}
