//! Plays the firmware of a container machine: loads a boot image by UEFI HTTP boot, or from the disk.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use muster::image::uki;
use muster_agent::disk::device::Disk;
use muster_agent::disk::plan::Plan;
use muster_agent::efi::bootentry::Variables;
use muster_agent::efi::efivars::{Efivars, GLOBAL};
use muster_agent::update::esp::{BootDirectory, Esp};
use muster_protocol::build_id::{self, BuildId};
use muster_protocol::dhcp::{MessageType, Op, Packet, code};
use muster_protocol::ids::Mac;
use netns::said;
use rig::container::blank::{CLAIMS_ARM64, KEEPS_ENTRIES, TRUST};
use rig::lan::PROVISIONER;
use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Downloads the boot image that someone offers to machine `n`. The next boot has its trust file, and takes its kernel for
/// the one that runs.
pub(crate) fn netboot(root: &Path, n: u8) -> anyhow::Result<()> {
    let ip = |line: &str| said(Command::new("ip").args(line.split(' ')));
    // Firmware gets an address by DHCP. These are not in the range of the LAN's server.
    ip(&format!("address add 10.77.0.{}/24 dev eth0", 200 + n))?;
    ip(&format!("route add default via {PROVISIONER}"))?;
    // The numbers of UEFI HTTP boot on arm64 and x86-64.
    let architecture = if root.join(CLAIMS_ARM64).exists() { 19 } else { 16 };
    let url = boot_file(architecture, fs::read_to_string(root.join("sys/class/net/eth0/address"))?.parse()?);
    let file = root.join("boot.efi");
    said(Command::new("curl").args(["--fail", "--silent", "--show-error", "--output"]).arg(&file).arg(url))?;
    ip("address flush dev eth0")?;
    load(root, &fs::read(file)?);
    Ok(())
}

/// Loads the boot image that `BootNext` names, and deletes that variable. Without it, loads the one that systemd-boot would.
pub(crate) fn load_from_disk(root: &Path, disk: &mut dyn Disk, plan: &Plan) -> anyhow::Result<()> {
    let mut esp = Esp::open(disk, &plan.esp)?;
    let mut dir = BootDirectory::Default;
    if let Some(mut variables) = Efivars::at(root, GLOBAL) {
        variables.delete("BootCurrent")?;
        if !root.join(KEEPS_ENTRIES).exists() {
            drop_unlisted_entries(&mut variables)?;
        }
        if let Some(&[low, high]) = variables.read("BootNext")?.as_deref() {
            variables.delete("BootNext")?;
            variables.write("BootCurrent", &[low, high])?;
            let option = variables.read(&format!("Boot{high:02X}{low:02X}"))?.unwrap_or_default();
            let path = BootDirectory::Inactive
                .path(&esp.uki_name(BootDirectory::Inactive)?.unwrap_or_default())
                .replace('/', "\\");
            let path: Vec<u8> = path.encode_utf16().flat_map(u16::to_le_bytes).collect();
            if option.windows(path.len()).any(|bytes| bytes == path) {
                dir = BootDirectory::Inactive;
            }
        }
    }
    let name = esp.uki_name(dir)?.unwrap_or_default();
    eprintln!("firmware: starting {}", dir.path(&name));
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
fn boot_file(architecture: u8, mac: Mac) -> String {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 68)).unwrap();
    socket.set_broadcast(true).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
    let mut question = Packet::new(Op::Request, 0x1234_5678, mac);
    question.broadcast = true;
    question
        .options
        .set_message(MessageType::Discover)
        .set(code::VENDOR_CLASS, format!("HTTPClient:Arch:{architecture:05}:UNDI:003001").as_bytes())
        .set(code::ARCHITECTURE, &[0, architecture]);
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
