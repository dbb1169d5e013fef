//! Limits the number of connections. When all places are taken, the address with the most connections loses
//! one. So a client with many connections cannot keep others out.

use muster_protocol::keys::PublicKey;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    net::IpAddr,
    sync::{
        self, Arc, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};

/// The connections of all addresses. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct ConnectionSlots(Arc<sync::Mutex<SlotTable>>);

#[derive(Debug, Default)]
struct SlotTable {
    next: u64,
    by_address: BTreeMap<IpAddr, AddressSlots>,
    /// One lock for each admitted key that has sent a request.
    by_key: BTreeMap<PublicKey, Arc<Mutex<()>>>,
}

/// The connections of one address.
#[derive(Debug, Default)]
struct AddressSlots {
    turn: Arc<Mutex<()>>,
    /// The oldest first.
    connections: BTreeMap<u64, Arc<SlotState>>,
}

#[derive(Debug)]
struct SlotState {
    /// Whether it waits for the next request.
    idle: AtomicBool,
    end: Notify,
}

/// One connection's place. It is free again when this is dropped.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    places: ConnectionSlots,
    address: IpAddr,
    number: u64,
    state: Arc<SlotState>,
    turn: Arc<Mutex<()>>,
}

impl ConnectionSlots {
    pub(super) fn take(&self, address: IpAddr) -> ConnectionSlot {
        let mut taken = self.taken();
        let number = taken.next;
        taken.next += 1;
        let state = Arc::new(SlotState { idle: AtomicBool::new(true), end: Notify::new() });
        let held = taken.by_address.entry(address).or_default();
        held.connections.insert(number, Arc::clone(&state));
        ConnectionSlot { places: self.clone(), address, number, state, turn: Arc::clone(&held.turn) }
    }

    pub(super) fn count_of(&self, address: IpAddr) -> usize {
        self.taken().by_address.get(&address).map_or(0, |held| held.connections.len())
    }

    /// Ends a connection of the address that has the most: an idle one if there is one, and of these the
    /// oldest. A machine needs one or two, so an address that has no more only loses idle ones. Connections
    /// from this host are never ended.
    pub(super) fn free_one(&self) {
        let mut taken = self.taken();
        let all = taken.by_address.iter().filter(|(address, _)| !address.is_loopback());
        let all = all.flat_map(|(address, held)| {
            held.connections.iter().map(|(number, state)| {
                (held.connections.len(), state.idle.load(Ordering::Relaxed), Reverse(*number), *address)
            })
        });
        let victim = all.filter(|(count, idle, _, _)| *idle || *count > FEW).max();
        if let Some((_, _, Reverse(number), address)) = victim
            && let Some(state) = taken.remove(address, number)
        {
            state.end.notify_one();
        }
    }

    fn taken(&self) -> sync::MutexGuard<'_, SlotTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SlotTable {
    fn remove(&mut self, address: IpAddr, number: u64) -> Option<Arc<SlotState>> {
        let held = self.by_address.get_mut(&address)?;
        let state = held.connections.remove(&number);
        if held.connections.is_empty() {
            self.by_address.remove(&address);
        }
        state
    }
}

impl ConnectionSlot {
    pub(super) fn set_idle(&self, idle: bool) {
        self.state.idle.store(idle, Ordering::Relaxed);
    }

    /// Waits until no other request with this admitted key is being answered. Without a key, no other request of this
    /// address.
    pub(super) async fn turn(&self, admitted: Option<PublicKey>) -> OwnedMutexGuard<()> {
        let turn = match admitted {
            Some(key) => Arc::clone(self.places.taken().by_key.entry(key).or_default()),
            None => Arc::clone(&self.turn),
        };
        turn.lock_owned().await
    }

    /// Waits until the place is given to another connection. Then this one must end.
    pub(super) async fn lost(&self) {
        self.state.end.notified().await;
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        // `free_one` may have removed it already.
        let _ = self.places.taken().remove(self.address, self.number);
    }
}

/// Connections that one machine may need at a time.
const FEW: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Poll, Waker};

    fn is_lost(place: &ConnectionSlot) -> bool {
        let mut lost = std::pin::pin!(place.lost());
        lost.as_mut().poll(&mut Context::from_waker(Waker::noop())) == Poll::Ready(())
    }

    fn taken(places: &ConnectionSlots, host: u8, count: usize) -> Vec<ConnectionSlot> {
        (0..count).map(|_| places.take(IpAddr::from([10, 0, 0, host]))).collect()
    }

    #[test]
    fn the_address_with_most_connections_loses_idle_ones_first() {
        let places = ConnectionSlots::default();
        let (machine, greedy, other) = (taken(&places, 1, 1), taken(&places, 2, 5), taken(&places, 3, 3));
        for busy in [0, 1, 3] {
            greedy[busy].set_idle(false);
        }
        for lost in [2, 4] {
            places.free_one();
            assert!(is_lost(&greedy[lost]), "{lost}");
        }
        assert!(!machine.iter().chain(&greedy).chain(&other).any(is_lost), "no more than that");
        assert_eq!(places.count_of(greedy[0].address), 3);
        drop(greedy);
        assert_eq!(places.count_of(IpAddr::from([10, 0, 0, 2])), 0);
    }

    #[test]
    fn a_machine_that_is_served_keeps_its_place() {
        let places = ConnectionSlots::default();
        let machines: Vec<ConnectionSlot> = (1..=9).flat_map(|host| taken(&places, host, 1)).collect();
        machines.iter().for_each(|place| place.set_idle(false));
        let own = places.take(IpAddr::from([127, 0, 0, 1]));
        places.free_one();
        assert!(!machines.iter().any(is_lost) && !is_lost(&own));
        machines[4].set_idle(true);
        places.free_one();
        assert!(is_lost(&machines[4]));
    }
}
