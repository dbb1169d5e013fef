//! Finds out whether a silent machine is on, by connecting to its agent's port.

use crate::api::status::MachinePart;
use crate::cli::clients::lan::networks;
use muster_protocol::ids::Cidr;
use muster_protocol::lan::PORT;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

/// Linux repeats a lost SYN after one second.
const LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    /// The agent runs.
    Open,
    /// The kernel runs, and the agent does not.
    Closed,
    /// No answer, although the machine is in this host's network.
    Off,
    /// No answer, which proves nothing: there is no address, or a router may be in the way.
    Unknown,
}

/// Probes all at the same time. The results have the order of `machines`.
pub(crate) fn probe_all(machines: &[&MachinePart]) -> Vec<Port> {
    let networks = networks();
    let probe = |machine: &MachinePart| {
        let address: Ipv4Addr = machine.address.as_ref()?.parse().ok()?;
        let connected = TcpStream::connect_timeout(&(address, PORT).into(), LIMIT);
        Some(judge(connected.map(drop), address, &networks))
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = machines.iter().map(|machine| scope.spawn(|| probe(machine))).collect();
        threads.into_iter().map(|thread| thread.join().ok().flatten().unwrap_or(Port::Unknown)).collect()
    })
}

fn judge(connected: io::Result<()>, address: Ipv4Addr, own: &[Cidr]) -> Port {
    let is_near = own.iter().any(|network| network.contains(address));
    match connected.map_err(|error| error.kind()) {
        Ok(()) => Port::Open,
        Err(ErrorKind::ConnectionRefused) => Port::Closed,
        Err(ErrorKind::TimedOut | ErrorKind::HostUnreachable) if is_near => Port::Off,
        Err(_) => Port::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_means_off_only_in_this_hosts_network() {
        let own = ["10.77.0.1/24".parse().unwrap()];
        let port = |error: ErrorKind, net| judge(Err(error.into()), Ipv4Addr::new(10, net, 0, 11), &own);
        assert_eq!(port(ErrorKind::TimedOut, 77), Port::Off);
        assert_eq!(port(ErrorKind::HostUnreachable, 77), Port::Off);
        assert_eq!(port(ErrorKind::TimedOut, 78), Port::Unknown);
        assert_eq!(port(ErrorKind::PermissionDenied, 77), Port::Unknown);
        assert_eq!(port(ErrorKind::ConnectionRefused, 78), Port::Closed);
        assert_eq!(probe_all(&[&MachinePart::default()]), [Port::Unknown], "it has no address");
    }
}
