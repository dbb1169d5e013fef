//! A switch with a provisioner and other hosts, each in its own network namespace.

use muster_protocol::ids::Mac;
use netns::{Netns, Switch};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Stdio};

pub const PROVISIONER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);

/// The address of machine `n`.
pub fn address(n: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, 10 + n)
}

/// The MAC address of machine `n`.
pub fn mac(n: u8) -> Mac {
    Mac([2, 0, 0, 0, 0, n])
}

pub struct Lan {
    switch: Switch,
    provisioner: Netns,
}

impl Lan {
    /// With only the provisioner's host on it.
    pub fn build() -> Self {
        let switch = Switch::new().unwrap();
        let provisioner = plug(&switch, "provisioner", Mac([2, 0, 0, 0, 1, 1]));
        set_address(&provisioner, PROVISIONER);
        Self { switch, provisioner }
    }

    pub fn provisioner(&self) -> &Netns {
        &self.provisioner
    }

    /// Machine `n`, with its address.
    pub fn machine(&self, n: u8) -> Netns {
        let machine = self.blank_machine(n);
        set_address(&machine, address(n));
        machine.ip(&["route", "add", "default", "via", &PROVISIONER.to_string()]).unwrap();
        machine
    }

    /// Machine `n`, which must ask for an address by DHCP.
    pub fn blank_machine(&self, n: u8) -> Netns {
        self.plug(&format!("machine{n}"), mac(n))
    }

    /// Plugs the cable of machine `n` in or out.
    pub fn cable(&self, n: u8, plugged: bool) {
        let state = if plugged { "up" } else { "down" };
        self.switch.hub().ip(&["link", "set", &format!("machine{n}"), state]).unwrap();
    }

    /// A host without an address.
    pub fn plug(&self, name: &str, mac: Mac) -> Netns {
        plug(&self.switch, name, mac)
    }

    /// Any other host.
    pub fn host(&self, name: &str, address: Ipv4Addr) -> Netns {
        let host = plug(&self.switch, name, Mac([2, 0, 0, 0, 1, address.octets()[3]]));
        set_address(&host, address);
        host
    }
}

fn plug(switch: &Switch, name: &str, mac: Mac) -> Netns {
    switch.client(name, Some(&mac.to_string())).unwrap()
}

fn set_address(host: &Netns, address: Ipv4Addr) {
    host.ip(&["addr", "add", &format!("{address}/24"), "brd", "+", "dev", "eth0"]).unwrap();
}

/// The LAN's own DHCP server. It does not support network boot.
pub struct Dhcp {
    dnsmasq: Child,
    _host: Netns,
}

impl Dhcp {
    pub fn start(host: &Netns, leases: &Path) -> Self {
        Self::start_with(host, leases, &[])
    }

    /// With more options for dnsmasq.
    pub fn start_with(host: &Netns, leases: &Path, options: &[String]) -> Self {
        let mut dnsmasq = host.command("dnsmasq");
        dnsmasq
            .args(["--no-daemon", "--port=0", "--conf-file=/dev/null", "--interface=eth0", "--no-ping"])
            .args([
                "--dhcp-authoritative",
                "--dhcp-range=10.77.0.100,10.77.0.110,255.255.255.0,2h",
                "--user=root",
            ])
            .arg(format!("--dhcp-leasefile={}", leases.display()));
        dnsmasq.args(options).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Self { dnsmasq: dnsmasq.spawn().unwrap(), _host: host.clone() }
    }
}

impl Drop for Dhcp {
    fn drop(&mut self) {
        let _ended = self.dnsmasq.kill();
        let _status = self.dnsmasq.wait();
    }
}
