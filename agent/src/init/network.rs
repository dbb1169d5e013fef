//! Brings the ports up and keeps their addresses as [`plan`] wants them.

use super::ports::{Address, AddressMode, Port, Setup, declared_address, plan};
use crate::clock::uptime_ms;
use crate::detect::nics;
use crate::net::arp;
use crate::net::dhcp::{self, LeaseEvent};
use crate::net::find::Beacons;
use crate::net::link::Links;
use anyhow::Context;
use muster_protocol::ids::{Cidr, Mac};
use muster_protocol::inventory::Nic;
use nix::net::if_::if_nametoindex;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::Ipv4Addr;
use std::path::Path;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Duration, Instant, MissedTickBehavior};

/// The network of one boot. Dropping it stops its task and leaves the addresses in place.
pub(super) struct Net {
    pub ports: watch::Receiver<Vec<Port>>,
    pub setup: watch::Sender<Setup>,
    pub beacons: Beacons,
    /// The uptime when the ports were switched on.
    pub started_ms: u64,
    task: JoinHandle<()>,
}

impl Drop for Net {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Net {
    /// Brings links up, and sets addresses once `setup` changes. Needs a running tokio.
    pub(super) fn start(jitter: u32) -> anyhow::Result<Self> {
        let beacons = Beacons::listen(Ipv4Addr::UNSPECIFIED).context("listening for the provisioner")?;
        let links = Links::open()?;
        let (tell, ports) = watch::channel(Vec::new());
        let (setup, wanted) = watch::channel(Setup::Links);
        let task = tokio::spawn(keep(links, wanted, jitter, tell));
        Ok(Self { ports, setup, beacons, started_ms: uptime_ms(), task })
    }

    /// A network whose ports never change.
    #[cfg(test)]
    pub(super) fn of(ports: Vec<Port>, beacons: Beacons) -> Self {
        let (tell, ports) = watch::channel(ports);
        let (setup, _) = watch::channel(Setup::Links);
        Self { ports, setup, beacons, started_ms: 0, task: tokio::spawn(async move { tell.closed().await }) }
    }
}

/// How often the ports are checked, for example for a cable that was plugged in.
const LOOK: Duration = Duration::from_millis(250);

/// When to restart a DHCP client that stopped, for example because the driver was reset.
const AGAIN: Duration = Duration::from_secs(5);

struct ActivePort {
    since: Instant,
    mode: AddressMode,
    client: Option<JoinHandle<()>>,
    port: Port,
}

impl ActivePort {
    fn new(nic: &Nic) -> Self {
        let port = Port { name: nic.name.clone(), mac: nic.mac, carrier: false, address: None, clash: None };
        Self { since: Instant::now(), mode: AddressMode::Unused, client: None, port }
    }
}

impl Drop for ActivePort {
    fn drop(&mut self) {
        if let Some(client) = &self.client {
            client.abort();
        }
    }
}

/// The ports by the kernel's index. Two ports can have the same MAC address.
type ActivePorts = BTreeMap<u32, ActivePort>;

async fn keep(links: Links, mut wanted: watch::Receiver<Setup>, jitter: u32, tell: watch::Sender<Vec<Port>>) {
    let mut active = ActivePorts::new();
    let (events, mut dhcp_events) = mpsc::channel(16);
    let mut look = tokio::time::interval(LOOK);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    if let Ok(lo) = if_nametoindex("lo")
        && let Err(error) = links.up(lo).await
    {
        tracing::warn!(%error, "cannot bring up the loopback interface");
    }
    loop {
        tokio::select! {
            Ok(()) = wanted.changed() => look.reset_immediately(),
            _ = look.tick() => {
                let nics = nics::read(Path::new("/")).into_iter();
                // A port without an index has just been removed.
                let with_index = |nic: Nic| Some((if_nametoindex(nic.name.as_str()).ok()?, nic));
                let (interfaces, nics): (Vec<u32>, Vec<Nic>) = nics.filter_map(with_index).unzip();
                let setup = wanted.borrow().after_probe(active.values().any(|active| active.port.clash.is_some()));
                let plan = plan(&nics, &setup);
                active.retain(|interface, _| interfaces.contains(interface));
                let own: Vec<Mac> = nics.iter().map(|nic| nic.mac).collect();
                for (nic, mode) in interfaces.into_iter().zip(nics).zip(plan) {
                    let source = AddressSource { mode, setup: &setup, own: &own };
                    if let Err(error) = follow(&links, &mut active, nic, source, jitter, &events).await {
                        tracing::warn!(error = format!("{error:#}"), "cannot configure a port");
                    }
                }
            }
            Some((interface, event)) = dhcp_events.recv() => {
                if let Err(error) = apply(&links, &mut active, interface, event).await {
                    tracing::warn!(error = format!("{error:#}"), "cannot apply a DHCP lease");
                }
            }
        }
        let now: Vec<Port> = active.values().map(|active| active.port.clone()).collect();
        tell.send_if_modified(|ports| std::mem::replace(ports, now.clone()) != now);
    }
}

/// How one port is to get its address.
struct AddressSource<'a> {
    mode: AddressMode,
    setup: &'a Setup,
    /// All ports of this machine.
    own: &'a [Mac],
}

/// Changes one port to the wanted way of getting its address.
async fn follow(
    links: &Links,
    active: &mut ActivePorts,
    (interface, nic): (u32, Nic),
    AddressSource { mode, setup, own }: AddressSource<'_>,
    jitter: u32,
    events: &mpsc::Sender<(u32, LeaseEvent)>,
) -> anyhow::Result<()> {
    let active = match active.entry(interface) {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(new) => {
            // A port must be up before it can detect a link.
            links.up(interface).await?;
            new.insert(ActivePort::new(&nic))
        }
    };
    if nic.carrier != active.port.carrier {
        tracing::info!(port = nic.name, mac = %nic.mac, link = nic.carrier, "link");
        active.port.carrier = nic.carrier;
    }
    let stopped = active.client.as_ref().is_some_and(|client| client.is_finished());
    if mode == active.mode && !(stopped && active.since.elapsed() >= AGAIN) {
        return Ok(());
    }
    active.since = Instant::now();
    let was_static = std::mem::replace(&mut active.mode, mode) == AddressMode::Static;
    if let Some(client) = active.client.take() {
        client.abort();
    }
    match mode {
        AddressMode::Unused => {
            active.port.clash = None;
            if active.port.address.take().is_some() {
                links.clear(interface, None).await?;
            }
        }
        AddressMode::Dhcp => {
            // A removed node gives up its declared address at once, and not only when a lease arrives.
            if was_static && active.port.address.take().is_some() {
                links.clear(interface, None).await?;
            }
            let (mac, events) = (nic.mac, events.clone());
            let jitter = jitter ^ u32::from_le_bytes([mac.0[2], mac.0[3], mac.0[4], mac.0[5]]);
            active.client = Some(tokio::spawn(async move {
                if let Err(error) = dhcp::run(interface, mac, jitter, events).await {
                    tracing::warn!(%mac, %error, "a port's DHCP client stopped");
                }
            }));
        }
        AddressMode::Static => {
            let Some(address) = declared_address(setup) else { return Ok(()) };
            let own: Vec<Mac> = std::iter::once(nic.mac).chain(own.iter().copied()).collect();
            active.port.clash = match arp::other_holder(interface, &own, address.cidr.address).await {
                Ok(clash) => clash,
                Err(error) => {
                    tracing::warn!(%error, "cannot check the declared address for conflicts");
                    None
                }
            };
            if let Some(other) = active.port.clash {
                if setup.after_probe(true) == Setup::Dhcp {
                    tracing::warn!(%other, "the declared address is in use; asking DHCP");
                    return Ok(());
                }
                tracing::error!("{}", arp::clash(address.cidr.address, other));
            }
            links.configure(interface, address.cidr, address.gateway, metric(interface)).await?;
            tracing::info!(port = nic.name, address = %address.cidr, "declared address set");
            active.port.address = Some(address);
        }
    }
    Ok(())
}

async fn apply(
    links: &Links,
    active: &mut ActivePorts,
    interface: u32,
    event: LeaseEvent,
) -> anyhow::Result<()> {
    let Some(active) = active.get_mut(&interface).filter(|active| active.mode == AddressMode::Dhcp) else {
        return Ok(());
    };
    match event {
        LeaseEvent::Bound(lease) => {
            let cidr = Cidr { address: lease.address, prefix: lease.prefix };
            let gateway = lease.routers.first().copied();
            links.configure(interface, cidr, gateway, metric(interface)).await?;
            tracing::info!(port = active.port.name, address = %cidr, server = %lease.server, "lease");
            active.port.address = Some(Address { cidr, gateway, dns: lease.dns, ntp: lease.ntp });
        }
        LeaseEvent::Lost => {
            tracing::warn!(port = active.port.name, "lost the DHCP lease");
            active.port.address = None;
            links.clear(interface, None).await?;
        }
    }
    Ok(())
}

/// Each default route needs its own metric. The port with the lowest index is preferred.
fn metric(interface: u32) -> u32 {
    1024 + interface
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn two_ports_with_one_mac_keep_their_own_dhcp_clients() {
        let nic = |name: &str, carrier| Nic {
            name: name.into(),
            mac: Mac([2, 0, 0, 0, 0, 1]),
            driver: None,
            carrier,
            speed_mbps: None,
        };
        // No machine has interfaces with such numbers, so nothing is sent.
        let nics = [(u32::MAX - 2, nic("eth0", false)), (u32::MAX - 1, nic("eth1", true))];
        let mut active: ActivePorts =
            nics.iter().map(|(interface, nic)| (*interface, ActivePort::new(nic))).collect();
        let (links, (events, _dhcp_events)) = (Links::open().unwrap(), mpsc::channel(1));
        let mut clients = Vec::new();
        for _look in 0..2 {
            let modes = plan(&nics.clone().map(|(_, nic)| nic), &Setup::Dhcp);
            for (nic, mode) in nics.iter().cloned().zip(modes) {
                let source = AddressSource { mode, setup: &Setup::Dhcp, own: &[] };
                follow(&links, &mut active, nic, source, 0, &events).await.unwrap();
            }
            let ids = active.values().map(|active| active.client.as_ref().map(JoinHandle::id));
            clients.push(ids.collect::<Vec<_>>());
        }
        assert!(clients[0][0].is_none() && clients[0][1].is_some(), "{clients:?}");
        assert_eq!(clients[0], clients[1], "the second look starts no other client");
    }
}
