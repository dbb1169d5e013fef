//! Captures the packets on the bridge with tcpdump. It starts before everything else on the LAN.
//!
//! All bulk data would be gigabytes, and writing it would take CPU time from the machines. So a filter in
//! the kernel leaves most of it out. Of TFTP, it keeps the first block, every 256th one with its acknowledgement, and
//! all short ones. Of TCP with port 80, it keeps full-sized segments only where an HTTP answer begins, and no bare
//! acknowledgements. It keeps all other packets, up to `SNAP` bytes of each: DHCP, requests, heads of answers, SYN and
//! FIN with their sequence numbers. So every stage and every byte count can still be computed from the file.

use crate::child::Child;
use anyhow::Result;
use netns::Netns;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Bytes kept of each packet. EDK2's DHCP packets and HTTP headers are shorter than 600.
const SNAP: &str = "768";

#[derive(Debug)]
pub struct Capture {
    child: Child,
    file: PathBuf,
}

/// tcpdump's filter. Offsets are from the start of the UDP or TCP header.
const FILTER: &str = "not (udp and greater 1000 and not port 67 and not port 68 and not port 4011 \
     and udp[8:2] = 3 and udp[10:2] != 1 and udp[11] != 0) \
     and not (udp[4:2] = 12 and udp[8:2] = 4 and udp[11] != 0) \
     and not (tcp src port 80 and greater 1000 and tcp[tcpflags] & (tcp-syn|tcp-fin|tcp-rst) = 0 \
     and tcp[((tcp[12:1] & 0xf0) >> 2):4] != 0x48545450) \
     and not (tcp dst port 80 and tcp[tcpflags] = tcp-ack \
     and ip[2:2] - ((ip[0] & 0xf) << 2) - ((tcp[12] & 0xf0) >> 2) = 0)";

impl Capture {
    pub(crate) fn start(netns: &Netns, interface: &str, file: &Path, log: &Path) -> Result<Self> {
        let mut command = netns.command("tcpdump");
        command.args(["-i", interface, "-s", SNAP, "-B", "16384", "--immediate-mode"]);
        command.args(["-U", "-n", "-Z", "root", "-w"]);
        command.arg(file).arg(FILTER);
        // tcpdump writes the file's header after it has opened its socket.
        let captures = || file.metadata().is_ok_and(|meta| meta.len() >= 24);
        let child = Child::start_server("tcpdump", command, log, captures)?;
        Ok(Self { child, file: file.into() })
    }

    pub fn file(&self) -> &Path {
        &self.file
    }

    /// Ends the capture; after this the file does not change.
    pub fn stop(&self) {
        self.child.stop_within(Duration::from_secs(10));
    }
}
