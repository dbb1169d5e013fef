//! Sets up the rig's LAN for tests that count and record single packets.
//!
//! Needs root and iproute2, ethtool, nftables.

use muster::boot::published::Published;
use muster_protocol::ids::{Digest, Mac};
use netns::{Netns, must};
use rig::child::Child;
use rig::images::noise;
use rig::lan::{Lan, PROVISIONER, set_address};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// A LAN without IPv6 and without offloading. Declare it first, so that it is dropped last.
pub(crate) struct QuietLan {
    lan: Lan,
    /// For the files of the DHCP server and of the test.
    pub(crate) folder: Folder,
}

impl std::ops::Deref for QuietLan {
    type Target = Lan;

    fn deref(&self) -> &Lan {
        &self.lan
    }
}

impl QuietLan {
    /// Panics if tests with namespaces cannot run here, or if one of these tools is missing.
    pub(crate) fn with(tools: &[&str]) -> Self {
        netns::require(&[&["ethtool", "nft"], tools].concat());
        let folder = Folder::new();
        let lan = Self { lan: Lan::new(&folder.path("")).unwrap(), folder };
        disable_ipv6(lan.hub());
        lan.quieten(lan.provisioner());
        lan
    }

    /// Adds the host 10.77.0.`n`.
    pub(crate) fn add_host(&self, n: u8) -> Netns {
        let host = self.add_host_without_address(n);
        set_address(&host, Ipv4Addr::new(10, 77, 0, n)).unwrap();
        host
    }

    /// Its port on the bridge is `hN`.
    pub(crate) fn add_host_without_address(&self, n: u8) -> Netns {
        let host = self.plug(&format!("h{n}"), &Mac([0x52, 0x54, 0, 0, 0x99, n]).to_string()).unwrap();
        self.quieten(&host);
        host
    }

    /// Replaces the provisioner's interface by a new one, as when a USB adapter is unplugged and plugged in again.
    pub(crate) fn replug_provisioner(&self) {
        let (host, mac) = (self.provisioner(), self.provisioner().mac().to_string());
        host.ip(&["link", "del", "eth0"]).unwrap();
        self.switch().plug(host, port(host), Some(&mac)).unwrap();
        self.quieten(host);
        set_address(host, PROVISIONER).unwrap();
    }

    fn quieten(&self, host: &Netns) {
        disable_ipv6(host);
        self.set_offload(host, "off");
    }

    /// With `on`, the NIC combines, checksums and segments TCP packets, as real ones do. With `off`, software does it,
    /// so that a lost packet is a single one. The kernel always segments UDP, because not every NIC can.
    pub(crate) fn set_offload(&self, host: &Netns, to: &str) {
        let features = ["tx", to, "rx", to, "tso", to, "gso", to, "tx-udp-segmentation", "off"];
        self.switch().offload(host, port(host), &features).unwrap();
    }

    /// From now on, so many percent of the UDP packets are lost in each direction.
    pub(crate) fn lose(&self, percent: u32) {
        let rules = format!(
            "flush ruleset
             table bridge loss {{
                 chain f {{
                     type filter hook forward priority 0;
                     ether type ip ip protocol udp numgen random mod 100 < {percent} drop;
                 }}
             }}
            "
        );
        must(self.hub().command("nft").arg(rules));
    }

    /// After [`Self::lose`], spares every second TFTP request and acknowledgement of block 1. Client and server try these
    /// only a few times, so random losses would sometimes end a transfer before it begins.
    pub(crate) fn let_handshakes_succeed(&self) {
        for packets in ["udp dport 69", "@th,64,32 0x00040001"] {
            let rule = format!("ether type ip ip protocol udp {packets} numgen inc mod 2 == 0 accept");
            must(self.hub().command("nft").arg(format!("insert rule bridge loss f {rule}")));
        }
    }

    /// The lease file of the DHCP server.
    pub(crate) fn leases(&self) -> String {
        std::fs::read_to_string(self.folder.path("dnsmasq.leases")).unwrap()
    }
}

/// The name of a host's namespace ends with that of its port.
fn port(host: &Netns) -> &str {
    host.name().rsplit('-').next().unwrap()
}

/// IPv6's own packets would be in every recording.
fn disable_ipv6(netns: &Netns) {
    netns.call(|| {
        for which in ["all", "default"] {
            let _without_ipv6 = std::fs::write(format!("/proc/sys/net/ipv6/conf/{which}/disable_ipv6"), "1");
        }
    });
}

/// What tests do on a host of the LAN.
pub(crate) trait HostExt {
    fn mac(&self) -> Mac;
    /// Starts a program that runs until the result is dropped.
    fn start(&self, program: &str, arguments: &[&str]) -> Child;
    fn add_addresses(&self, addresses: impl IntoIterator<Item = Ipv4Addr>);
    /// Runs `work` on a thread in this host's namespace, and waits for its end.
    fn call<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T;
}

impl HostExt for Netns {
    fn mac(&self) -> Mac {
        must(self.command("cat").arg("/sys/class/net/eth0/address")).trim().parse().unwrap()
    }

    fn start(&self, program: &str, arguments: &[&str]) -> Child {
        let mut command = self.command(program);
        command.args(arguments);
        Child::start(program, command, Path::new("/dev/null")).unwrap()
    }

    fn add_addresses(&self, addresses: impl IntoIterator<Item = Ipv4Addr>) {
        let script = r#"printf 'addr add %s/24 dev eth0\n' "$@" | ip -batch -"#;
        let addresses = addresses.into_iter().map(|address| address.to_string());
        must(self.command("sh").args(["-c", script, "sh"]).args(addresses));
    }

    fn call<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.run(work).join().unwrap()
    }
}

/// A directory that is deleted when this is dropped.
pub(crate) struct Folder(TempDir);

impl Folder {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Writes a file of pseudo-random bytes, and publishes it under its name.
    pub(crate) fn publish(&self, published: &Published, name: &str, size: usize) -> Vec<u8> {
        let bytes = noise(size, 0);
        let path = self.path(name);
        std::fs::write(&path, &bytes).unwrap();
        published.publish(name, &path, size as u64, Digest::of(&bytes));
        bytes
    }
}

/// The path of a file that is kept after the test, so that an operator can look at it.
pub(crate) fn kept(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("netboot");
    std::fs::create_dir_all(&folder).unwrap();
    folder.join(name)
}
