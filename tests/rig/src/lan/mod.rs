//! A LAN of network namespaces: a bridge, the provisioner's host, and on request a DHCP server that is not Muster's, a
//! time server and a packet capture.
//!
//! No packet leaves the namespaces. Everything runs inside one of them, so a later run can find and end what a killed one
//! has left. Dropping the `Lan` removes all of it.

mod capture;
pub mod dhcp;
mod loss;
mod time;

pub use capture::Capture;

use crate::child::Child;
use crate::locked;
use anyhow::{Context, Result, ensure};
use muster_protocol::ids::Mac;
use netns::{BRIDGE, Netns, Switch, said};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

pub const PROVISIONER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
/// The DHCP server's address.
pub const ROUTER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 2);

/// For sockets. The run's directory may have too long a path: a Unix socket's path has at most 107 bytes.
const SOCKETS: &str = "/run/muster-lab";

/// The static address of machine `n`.
pub const fn address(n: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, 10 + n)
}

/// The MAC address of machine `n`.
pub fn mac(n: u8) -> Mac {
    Mac([2, 0, 0, 0, 0, n])
}

/// The fields are dropped from top to bottom: first the programs, then the capture, then the namespaces.
#[derive(Debug)]
pub struct Lan {
    dir: PathBuf,
    sockets: PathBuf,
    taps: AtomicU32,
    dhcp: Mutex<Option<(Child, Netns)>>,
    chronyd: Option<Child>,
    capture: Option<Capture>,
    provisioner: Netns,
    switch: Switch,
}

impl Lan {
    /// With only the provisioner's host on it. Logs and the capture go to `dir`.
    pub fn new(dir: &Path) -> Result<Self> {
        ensure!(nix::unistd::geteuid().is_root(), "a LAN needs root: it creates network namespaces");
        netns::remove_folders(Path::new(SOCKETS));
        std::fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
        let switch = Switch::new()?;
        let sockets = Path::new(SOCKETS).join(switch.name());
        std::fs::create_dir_all(&sockets).context("creating the directory for sockets")?;
        let provisioner = host(&switch, "provisioner", PROVISIONER)?;
        let (taps, dhcp) = Default::default();
        Ok(Self { dir: dir.into(), sockets, taps, dhcp, chronyd: None, capture: None, provisioner, switch })
    }

    pub fn provisioner(&self) -> &Netns {
        &self.provisioner
    }

    pub fn switch(&self) -> &Switch {
        &self.switch
    }

    /// The namespace with the bridge and its ports.
    pub fn hub(&self) -> &Netns {
        self.switch.hub()
    }

    /// The beginning of the names of this LAN's namespaces.
    pub fn prefix(&self) -> &str {
        self.switch.name()
    }

    /// A directory for Unix sockets. It is removed with the LAN.
    pub fn sockets(&self) -> &Path {
        &self.sockets
    }

    /// A new host without an address. Its name has at most 15 bytes.
    pub fn plug(&self, name: &str, mac: &str) -> Result<Netns> {
        self.switch.client(name, Some(mac))
    }

    /// A new host with an address.
    pub fn host(&self, name: &str, address: Ipv4Addr) -> Result<Netns> {
        host(&self.switch, name, address)
    }

    /// The bridge's port of the host with this name.
    pub fn port(&self, name: &str) -> Port {
        Port { hub: self.hub().clone(), name: name.into() }
    }

    /// Also connects the provisioner by eth1, with an address of its own and the worse route, as Wi-Fi beside a cable.
    pub fn add_second_provisioner_port(&self) -> Result<(Port, Mac)> {
        let host = self.provisioner();
        let mac = Mac([0x52, 0x54, 0, 0, 0x98, 1]);
        self.hub().ip(&["link", "add", "wifi", "type", "veth", "peer", "eth1", "netns", host.name()])?;
        self.hub().ip(&["link", "set", "wifi", "master", BRIDGE, "up"])?;
        host.ip(&["link", "set", "eth1", "address", &mac.to_string(), "up"])?;
        host.ip(&["addr", "add", "10.77.0.5/24", "dev", "eth1", "metric", "600"])?;
        Ok((self.port("wifi"), mac))
    }

    /// A new port for a NIC of QEMU, with its cable plugged in.
    pub fn add_tap(&self) -> Result<Port> {
        let tap = format!("tap{}", self.taps.fetch_add(1, Ordering::Relaxed));
        self.hub().ip(&["tuntap", "add", &tap, "mode", "tap"])?;
        self.hub().ip(&["link", "set", &tap, "master", BRIDGE, "up"])?;
        Ok(self.port(&tap))
    }

    /// Drops all packets to this UDP port, as a firewall between the machines would, or lets them through again.
    pub fn drop_port(&self, port: u16, dropped: bool) -> Result<()> {
        said(self.hub().command("nft").arg(loss::port_rules(port, dropped))).map(drop)
    }

    /// Starts the DHCP server with these further lines of dnsmasq's configuration. It replaces one that runs, and knows
    /// none of its leases. A `dhcp-range` among the lines replaces the default range.
    pub fn start_dhcp(&self, lines: &[String]) -> Result<()> {
        let mut running = locked(&self.dhcp);
        let router = running.take().map_or_else(|| self.host("router", ROUTER), |(_, router)| Ok(router))?;
        let (leases, file) = (self.dir.join("dnsmasq.leases"), self.dir.join("dnsmasq.conf"));
        let _none_yet = std::fs::remove_file(&leases);
        std::fs::write(&file, dhcp::configuration(&leases, lines)).context("configuring dnsmasq")?;
        let mut command = router.command("dnsmasq");
        command.arg("--keep-in-foreground").arg(format!("--conf-file={}", file.display()));
        let log = self.dir.join("dnsmasq.log");
        *running = Some((Child::start_server("dnsmasq", command, &log, || listens(&router, 67))?, router));
        Ok(())
    }

    /// Starts this chronyd as a time server at the provisioner's address. The hosts in `denied` get no answer.
    pub fn start_time_server(&mut self, chronyd: &Path, denied: &[Ipv4Addr]) -> Result<()> {
        let file = self.dir.join("chrony.conf");
        let text = time::configuration(denied, &self.sockets.join("chronyd.pid"));
        std::fs::write(&file, text).context("configuring chronyd")?;
        let mut command = self.provisioner.command(chronyd);
        // -x: never sets the clock.
        command.args(["-x", "-d", "-u", "root", "-f"]).arg(&file);
        let log = self.dir.join("chronyd.log");
        self.chronyd =
            Some(Child::start_server("chronyd", command, &log, || listens(&self.provisioner, 123))?);
        Ok(())
    }

    /// Records the bridge's packets in `lan.pcap`.
    pub fn start_capture(&mut self) -> Result<()> {
        let (file, log) = (self.dir.join("lan.pcap"), self.dir.join("tcpdump.log"));
        let _none_yet = std::fs::remove_file(&file);
        self.capture = Some(Capture::start(self.hub(), BRIDGE, &file, &log)?);
        Ok(())
    }

    pub fn capture(&self) -> Option<&Capture> {
        self.capture.as_ref()
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        let _gone = std::fs::remove_dir_all(&self.sockets);
    }
}

/// A port of the bridge, for one NIC.
#[derive(Debug)]
pub struct Port {
    hub: Netns,
    name: String,
}

impl Port {
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Plugs in or unplugs its cable.
    pub fn link(&self, up: bool) -> Result<()> {
        self.hub.ip(&["link", "set", &self.name, if up { "up" } else { "down" }]).map(drop)
    }

    /// How many bytes the machine at this port has received.
    pub fn received(&self) -> Result<u64> {
        let counter = format!("/sys/class/net/{}/statistics/tx_bytes", self.name);
        said(self.hub.command("cat").arg(counter))?.trim().parse().context("reading a port's counter")
    }

    /// Drops this share of its packets, in each direction.
    pub fn lose_packets(&self, percent: u8) -> Result<()> {
        said(self.hub.command("nft").arg(loss::rules(&self.name, percent)?)).map(drop)
    }
}

fn host(switch: &Switch, name: &str, address: Ipv4Addr) -> Result<Netns> {
    let host = switch.client(name, Some(&Mac([2, 0, 0, 0, 1, address.octets()[3]]).to_string()))?;
    set_address(&host, address)?;
    Ok(host)
}

pub fn set_address(host: &Netns, address: Ipv4Addr) -> Result<()> {
    host.ip(&["address", "add", &format!("{address}/24"), "brd", "+", "dev", "eth0"]).map(drop)
}

/// Whether a program on this host listens on this TCP or UDP port.
pub fn listens(host: &Netns, port: u16) -> bool {
    said(host.command("ss").args(["-Hltun", &format!("sport = {port}")]))
        .is_ok_and(|text| !text.trim().is_empty())
}
