//! Asks the LAN for a boot file as UEFI firmware does, and downloads it.
//!
//! The clients are BusyBox's udhcpc, atftp and curl. None of them knows proxyDHCP, so this file reads the proxy's offer and
//! asks port 4011 itself.

use anyhow::{Context, Result, bail, ensure};
use muster_protocol::dhcp::{MessageType, Op, Packet, code};
use muster_protocol::ids::{Digest, Mac};
use netns::said;
use rig::child::Child;
use rig::container::blank::CLAIMS_ARM64;
use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The wait after each request: a minute in all, as in firmware. The first is short, because a container may ask in the
/// very second in which a discovery window opens.
const ANSWER_TIMEOUTS_S: [u64; 5] = [1, 3, 8, 16, 32];
const CLIENT_PORT: u16 = 68;
const BOOT_SERVER_PORT: u16 = 4011;
const UDHCPC_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/udhcpc-script.sh");

#[derive(Debug, Clone, Copy)]
pub(crate) enum BootMethod {
    Pxe,
    Http,
}

/// How the firmware introduces itself.
struct BootClient {
    mac: Mac,
    vendor_class: String,
    /// Its number in RFC 4578.
    architecture: u8,
}

/// Returns the boot image, and prints one line about it. The NIC has no address afterwards.
///
/// The image must be among `artifacts`, the provisioner's directory in which each file is named after its digest.
pub(crate) fn fetch_boot_image(root: &Path, method: BootMethod, artifacts: Option<&Path>) -> Result<Vec<u8>> {
    let client = BootClient::new(root, method)?;
    // Without the vendor class, because udhcpc would take the proxy's offer for an address.
    said(udhcpc(UDHCPC_SCRIPT).args(["-t", "20"])).context("the LAN's DHCP server gave no address")?;
    let image = download(&client, method, &root.join("boot.efi"), artifacts);
    said(Command::new("ip").args(["address", "flush", "dev", "eth0"]))?;
    image
}

fn download(
    client: &BootClient,
    method: BootMethod,
    file: &Path,
    artifacts: Option<&Path>,
) -> Result<Vec<u8>> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, CLIENT_PORT))?;
    let (server, mut name) = client.discover(&socket)?;
    let protocols = match method {
        BootMethod::Pxe => {
            name = client.ask_boot_server(server)?;
            download_by_tftp(server, &name, file)?;
            "PXE and TFTP"
        }
        BootMethod::Http => {
            said(Command::new("curl").args(["-fsS", "--noproxy", "*", &name, "--output"]).arg(file))?;
            "HTTP"
        }
    };
    let image = fs::read(file)?;
    let mut verdict = "";
    if let Some(artifacts) = artifacts {
        let digest = Digest::of(&image).to_string();
        ensure!(
            artifacts.join(&digest).exists(),
            "{name} from {server} has wrong bytes: the provisioner has built no image with the SHA-256 {digest}"
        );
        verdict = ", SHA-256 correct";
    }
    let mebibytes = image.len() as f64 / f64::from(1 << 20);
    println!("got {name} by {protocols}: {mebibytes:.1} MiB{verdict}");
    Ok(image)
}

/// With the options that EDK2 sends.
fn download_by_tftp(server: Ipv4Addr, name: &str, file: &Path) -> Result<()> {
    let mut atftp = Command::new("atftp");
    atftp.args(["--option=blksize 1468", "--option=windowsize 4", "--get", "--remote-file", name]);
    let output =
        atftp.arg("--local-file").arg(file).arg(server.to_string()).output().context("starting atftp")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let mut errors = Vec::from_iter(errors.lines());
    errors.dedup();
    ensure!(
        output.status.success(),
        "{server} offered a boot file, but its download over TFTP failed (atftp: {})\n\
         hint: check that no firewall blocks port 69/udp of the provisioner",
        errors.join(" ")
    );
    Ok(())
}

impl BootClient {
    fn new(root: &Path, method: BootMethod) -> Result<Self> {
        let is_arm64 = cfg!(target_arch = "aarch64") || root.join(CLAIMS_ARM64).exists();
        let (kind, architecture) = match method {
            BootMethod::Pxe => ("PXEClient", if is_arm64 { 11 } else { 7 }),
            BootMethod::Http => ("HTTPClient", if is_arm64 { 19 } else { 16 }),
        };
        let mac = fs::read_to_string(root.join("sys/class/net/eth0/address"))?.parse()?;
        Ok(Self { mac, vendor_class: format!("{kind}:Arch:{architecture:05}:UNDI:003001"), architecture })
    }

    fn discover(&self, socket: &UdpSocket) -> Result<(Ipv4Addr, String)> {
        let broadcast = || {
            let mut command = udhcpc("/bin/true");
            command.args(["-B", "-t", "1", "-V", &self.vendor_class]);
            command.args(["-x", &format!("{}:{:04x}", code::ARCHITECTURE, self.architecture)]);
            command.stdout(Stdio::null()).stderr(Stdio::null());
            Child::spawn("udhcpc", command)
        };
        self.ask_until_answered(socket, MessageType::Offer, broadcast)
            .context("asking the LAN for a boot file (proxyDHCP, port 67/udp)")
    }

    /// Returns the name of the file.
    fn ask_boot_server(&self, server: Ipv4Addr) -> Result<String> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, BOOT_SERVER_PORT))?;
        socket.connect((server, BOOT_SERVER_PORT))?;
        let mut request = Packet::new(Op::Request, std::process::id(), self.mac);
        request.ciaddr = socket.local_addr()?.ip().to_string().parse()?;
        request
            .options
            .set_message(MessageType::Request)
            .set(code::VENDOR_CLASS, self.vendor_class.as_bytes())
            .set(code::ARCHITECTURE, &[0, self.architecture]);
        let answer =
            self.ask_until_answered(&socket, MessageType::Ack, || Ok(socket.send(&request.encode())?));
        Ok(answer.with_context(|| format!("asking {server} for the boot file (PXE, port 4011/udp)"))?.1)
    }

    /// Returns the server and the file that the answer names. The router answers too, but names no file.
    fn ask_until_answered<T>(
        &self,
        socket: &UdpSocket,
        expected: MessageType,
        ask: impl Fn() -> Result<T>,
    ) -> Result<(Ipv4Addr, String)> {
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        let mut buffer = [0; 2000];
        for seconds in ANSWER_TIMEOUTS_S {
            let _asking = ask()?;
            let deadline = Instant::now() + Duration::from_secs(seconds);
            while Instant::now() < deadline {
                if let Ok(length) = socket.recv(&mut buffer)
                    && let Ok(answer) = Packet::decode(&buffer[..length])
                    && (answer.mac, answer.options.message()) == (self.mac, Some(expected))
                    && let Some(name) = answer.options.text(code::BOOT_FILE)
                {
                    return Ok((answer.siaddr, name.into()));
                }
            }
        }
        bail!("no answer within {} s", ANSWER_TIMEOUTS_S.iter().sum::<u64>())
    }
}

/// It ends with or without a lease. Like firmware, it sends no client identifier.
fn udhcpc(script: &str) -> Command {
    let mut command = Command::new("busybox");
    command.args(["udhcpc", "-i", "eth0", "-f", "-q", "-n", "-C", "-s", script]);
    command
}
