//! Chooses which connection ends when a server is full: one of the address that has the most. So a client with
//! many connections cannot keep others out. TFTP, HTTP and the API each have their own slots.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;
use tokio::sync::{Mutex, Notify};

/// The connections of each address.
#[derive(Debug, Default)]
pub(super) struct ConnectionSlots(BTreeMap<IpAddr, Vec<Weak<ConnectionSlot>>>);

/// One connection's slot. It is free again when this is dropped.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    pub(super) peer: SocketAddr,
    /// All connections of an address share it.
    pub(super) address_lock: Arc<Mutex<()>>,
    opened: Instant,
    idle: AtomicBool,
    evicted: Notify,
}

impl ConnectionSlots {
    pub(super) fn take(&mut self, peer: SocketAddr) -> Arc<ConnectionSlot> {
        self.forget_closed();
        let slots = self.0.entry(peer.ip()).or_default();
        let address_lock = slots.iter().find_map(|slot| Some(Arc::clone(&slot.upgrade()?.address_lock)));
        let slot = Arc::new(ConnectionSlot {
            peer,
            address_lock: address_lock.unwrap_or_default(),
            opened: Instant::now(),
            idle: AtomicBool::new(true),
            evicted: Notify::new(),
        });
        slots.push(Arc::downgrade(&slot));
        slot
    }

    pub(super) fn count_of(&self, address: IpAddr) -> usize {
        self.0.get(&address).map_or(0, |slots| slots.iter().filter_map(Weak::upgrade).count())
    }

    /// Ends a connection of the address that has the most: an idle one if there is one, and of these the
    /// oldest. A machine needs one or two, so an address that has no more only loses idle ones. Connections
    /// from this host are never ended. Returns whose connection it was.
    pub(super) fn evict(&mut self) -> Option<SocketAddr> {
        self.forget_closed();
        let remote = self.0.iter().filter(|(address, _)| !address.is_loopback());
        let (_, _, victim) = remote
            .flat_map(|(_, slots)| {
                let open = slots.iter().filter_map(Weak::upgrade);
                open.map(|slot| (slots.len(), slot.idle.load(Ordering::Relaxed), slot))
            })
            .filter(|(count, idle, _)| *idle || *count > FEW)
            .min_by_key(|(count, idle, slot)| (Reverse(*count), !idle, slot.opened))?;
        self.0.get_mut(&victim.peer.ip())?.retain(|slot| slot.as_ptr() != Arc::as_ptr(&victim));
        victim.evicted.notify_one();
        Some(victim.peer)
    }

    fn forget_closed(&mut self) {
        self.0.retain(|_, slots| {
            slots.retain(|slot| slot.strong_count() > 0);
            !slots.is_empty()
        });
    }
}

impl ConnectionSlot {
    /// A connection is idle while it waits for a request, and a TFTP transfer until its first acknowledgement.
    pub(super) fn set_idle(&self, idle: bool) {
        self.idle.store(idle, Ordering::Relaxed);
    }

    /// Waits until the slot is given to another connection. Then this one must end.
    pub(super) async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

/// Connections that one machine may need at a time.
const FEW: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Poll, Waker};

    fn is_evicted(slot: &Arc<ConnectionSlot>) -> bool {
        let mut lost = std::pin::pin!(slot.evicted());
        lost.as_mut().poll(&mut Context::from_waker(Waker::noop())) == Poll::Ready(())
    }

    fn taken(slots: &mut ConnectionSlots, host: u8, count: usize) -> Vec<Arc<ConnectionSlot>> {
        (0..count).map(|_| slots.take(([10, 0, 0, host], 1024).into())).collect()
    }

    #[test]
    fn the_address_with_most_connections_loses_idle_ones_first() {
        let mut slots = ConnectionSlots::default();
        let (machine, greedy, other) =
            (taken(&mut slots, 1, 1), taken(&mut slots, 2, 5), taken(&mut slots, 3, 3));
        for busy in [0, 1, 3] {
            greedy[busy].set_idle(false);
        }
        for lost in [2, 4] {
            slots.evict();
            assert!(is_evicted(&greedy[lost]), "{lost}");
        }
        assert!(!machine.iter().chain(&greedy).chain(&other).any(is_evicted), "no more than that");
        assert_eq!(slots.count_of(greedy[0].peer.ip()), 3);
        drop(greedy);
        assert_eq!(slots.count_of(IpAddr::from([10, 0, 0, 2])), 0);
    }

    #[test]
    fn a_machine_that_is_served_keeps_its_slot() {
        let mut slots = ConnectionSlots::default();
        let machines: Vec<Arc<ConnectionSlot>> =
            (1..=9).flat_map(|host| taken(&mut slots, host, 1)).collect();
        machines.iter().for_each(|slot| slot.set_idle(false));
        let own = slots.take(([127, 0, 0, 1], 1024).into());
        slots.evict();
        assert!(!machines.iter().any(is_evicted) && !is_evicted(&own));
        machines[4].set_idle(true);
        slots.evict();
        assert!(is_evicted(&machines[4]));
    }
}
