//! Makes a LAN of network namespaces: a bridge with ports for machines, a place for the provisioner, and a DHCP server
//! that is not Muster's.
//!
//! No packet leaves the namespaces. Everything runs inside one of them, so a later run can find and end what
//! a killed one has left. Dropping the `Lan` removes all of it.

mod capture;
mod foreign;
mod loss;
mod time;

pub use capture::{Capture, Depth};
pub use foreign::Pxe;

use crate::child::Child;
use crate::site::parts;
use anyhow::{Context, Result, ensure};
use netns::{BRIDGE, Netns, Switch, said};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// For sockets. The run's folder may have too long a path: a Unix socket's path has at most 107 bytes.
const SOCKETS: &str = "/run/muster-lab";

#[derive(Debug, Clone)]
pub struct Subnet {
    pub provisioner: Ipv4Addr,
    pub foreign: Ipv4Addr,
    pub pool: (Ipv4Addr, Ipv4Addr),
    /// The machines whose clock is wrong (see `fleet`).
    pub without_time: [Ipv4Addr; 2],
}

/// What a LAN is made with.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Logs and the capture go here.
    pub folder: PathBuf,
    pub subnet: Subnet,
    /// The DHCP server also boots machines, to try a UKI without a provisioner.
    pub pxe: Option<Pxe>,
    pub capture: Option<Depth>,
    /// chronyd, for a time server at the provisioner's address.
    pub chronyd: Option<PathBuf>,
}

impl Plan {
    /// As at a usual site, with a DHCP server and a time server, and with a capture without most of the bulk data.
    pub fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            subnet: Subnet::default(),
            pxe: None,
            capture: Some(Depth::Sampled),
            chronyd: parts::chronyd(),
        }
    }
}

/// Where a program runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// The namespace whose `eth0` has the provisioner's address.
    Provisioner,
    /// The namespace of the DHCP server that is not Muster's.
    Foreign,
    /// The namespace with the bridge and all taps.
    Bridge,
}

/// A port of the bridge, for one network card.
#[derive(Debug)]
pub struct Port {
    hub: Netns,
    tap: String,
}

impl Port {
    pub(crate) fn tap(&self) -> &str {
        &self.tap
    }

    /// Plugs in or unplugs its cable.
    pub fn link(&self, up: bool) -> Result<()> {
        self.hub.ip(&["link", "set", &self.tap, if up { "up" } else { "down" }]).map(drop)
    }

    /// How many bytes the machine at this port has received.
    pub fn received(&self) -> Result<u64> {
        let counter = format!("/sys/class/net/{}/statistics/tx_bytes", self.tap);
        said(self.hub.command("cat").arg(counter))?.trim().parse().context("reading a port's counter")
    }

    /// Drops this share of its packets, in each direction.
    pub fn lose_packets(&self, percent: u8) -> Result<()> {
        said(self.hub.command("nft").arg(loss::rules(&self.tap, percent)?)).map(drop)
    }
}

#[derive(Debug)]
pub struct Lan {
    folder: PathBuf,
    sockets: PathBuf,
    ports: AtomicU32,
    // They are dropped in this order: first the programs, then the capture, then the namespaces.
    dnsmasq: Option<Child>,
    chronyd: Option<Child>,
    capture: Option<Capture>,
    provisioner: Netns,
    foreign: Netns,
    switch: Switch,
}

impl Lan {
    pub fn build(plan: &Plan) -> Result<Self> {
        ensure!(nix::unistd::geteuid().is_root(), "a LAN needs root: it makes network namespaces");
        netns::remove_folders(Path::new(SOCKETS));
        std::fs::create_dir_all(&plan.folder).with_context(|| format!("folder {}", plan.folder.display()))?;

        let switch = Switch::new()?;
        let sockets = Path::new(SOCKETS).join(switch.name());
        std::fs::create_dir_all(&sockets).context("folder for sockets")?;
        let host = |name: &str, address: Ipv4Addr| -> Result<Netns> {
            let host = switch.client(name, None)?;
            host.ip(&["address", "add", &format!("{address}/24"), "brd", "+", "dev", "eth0"])?;
            Ok(host)
        };
        let mut lan = Self {
            folder: plan.folder.clone(),
            sockets,
            ports: AtomicU32::new(0),
            dnsmasq: None,
            chronyd: None,
            capture: None,
            provisioner: host("prov", plan.subnet.provisioner)?,
            foreign: host("dhcp", plan.subnet.foreign)?,
            switch,
        };
        if let Some(depth) = plan.capture {
            let file = lan.folder.join("lan.pcap");
            let _ = std::fs::remove_file(&file);
            let log = lan.folder.join("tcpdump.log");
            lan.capture = Some(Capture::start(lan.switch.hub(), BRIDGE, &file, &log, depth)?);
        }
        lan.dnsmasq = Some(lan.start_dnsmasq(plan)?);
        if let Some(program) = &plan.chronyd {
            lan.chronyd = Some(lan.start_chronyd(plan, program)?);
        }
        Ok(lan)
    }

    /// The beginning of the names of this LAN's namespaces.
    pub fn prefix(&self) -> &str {
        self.switch.name()
    }

    /// A new host without an address, for a container.
    pub fn host(&self, name: &str, mac: &str) -> Result<Netns> {
        self.switch.client(name, Some(mac))
    }

    /// A folder for Unix sockets. It is removed with the LAN.
    pub fn sockets(&self) -> &Path {
        &self.sockets
    }

    pub fn capture(&self) -> Option<&Capture> {
        self.capture.as_ref()
    }

    /// A command that will run at `place`; start it with `Child::start`.
    pub fn exec_in(&self, place: Place, program: impl AsRef<std::ffi::OsStr>) -> Command {
        self.netns(place).command(program)
    }

    /// Makes a new port on the bridge, with its cable plugged in.
    pub fn port(&self) -> Result<Port> {
        let tap = format!("tap{}", self.ports.fetch_add(1, Ordering::Relaxed));
        self.switch.hub().ip(&["tuntap", "add", &tap, "mode", "tap"])?;
        self.switch.hub().ip(&["link", "set", &tap, "master", BRIDGE])?;
        self.switch.hub().ip(&["link", "set", &tap, "up"])?;
        Ok(Port { hub: self.switch.hub().clone(), tap })
    }

    /// Drops all packets to this UDP port, as a firewall between the machines would, or lets them through again.
    pub fn drop_port(&self, port: u16, dropped: bool) -> Result<()> {
        said(self.switch.hub().command("nft").arg(loss::port_rules(port, dropped))).map(drop)
    }

    pub(crate) fn netns(&self, place: Place) -> &Netns {
        match place {
            Place::Provisioner => &self.provisioner,
            Place::Foreign => &self.foreign,
            Place::Bridge => self.switch.hub(),
        }
    }

    fn start_dnsmasq(&self, plan: &Plan) -> Result<Child> {
        let leases = self.folder.join("dnsmasq.leases");
        let _ = std::fs::remove_file(&leases);
        let file = self.folder.join("dnsmasq.conf");
        let text = foreign::configuration(&plan.subnet, plan.pxe.as_ref(), &leases);
        std::fs::write(&file, text).with_context(|| format!("writing {}", file.display()))?;
        let mut command = self.foreign.command("dnsmasq");
        command.arg("--keep-in-foreground").arg(format!("--conf-file={}", file.display()));
        Child::start_server("dnsmasq", command, &self.folder.join("dnsmasq.log"), || bound(&self.foreign, 67))
    }

    fn start_chronyd(&self, plan: &Plan, program: &Path) -> Result<Child> {
        let file = self.folder.join("chrony.conf");
        let text = time::configuration(&plan.subnet, &self.sockets.join("chronyd.pid"));
        std::fs::write(&file, text).with_context(|| format!("writing {}", file.display()))?;
        let mut command = self.provisioner.command(program);
        // -x: never sets the clock.
        command.args(["-x", "-d", "-u", "root", "-f"]).arg(&file);
        Child::start_server("chronyd", command, &self.folder.join("chronyd.log"), || {
            bound(&self.provisioner, 123)
        })
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.sockets);
    }
}

/// Whether a program listens on this UDP port.
fn bound(host: &Netns, port: u16) -> bool {
    said(host.command("ss").args(["-H", "-l", "-n", "-u", &format!("sport = {port}")]))
        .is_ok_and(|text| !text.trim().is_empty())
}
