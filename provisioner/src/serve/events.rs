//! Passes what the boot servers saw to the core. The queue is limited, so that a flood of packets cannot fill
//! the memory.

use crate::boot::event::{BootEvent, BootEventKind};
use muster_protocol::ids::Mac;
use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::SystemTime,
};
use tokio::sync::mpsc::{Receiver, Sender, channel, error::TrySendError};

/// The sending side of the queue. Clones share it.
#[derive(Debug, Clone)]
pub struct Events {
    queue: Sender<BootEvent>,
    lost: Arc<AtomicU64>,
}

/// Makes the queue. The core takes events from the `Receiver`.
pub fn queue() -> (Events, Receiver<BootEvent>) {
    let (queue, heard) = channel(MOST + RESERVED);
    (Events { queue, lost: Arc::default() }, heard)
}

impl Events {
    /// Never waits: when the queue is full, the event is dropped and counted.
    pub fn send(&self, mac: Option<Mac>, peer: IpAddr, what: BootEventKind) {
        let has_room = what.is_boot_image_sent() || self.queue.capacity() > RESERVED;
        let event = BootEvent { at: SystemTime::now(), mac, peer, what };
        match if has_room { self.queue.try_send(event) } else { Err(TrySendError::Full(event)) } {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => {
                let lost = self.lost.fetch_add(1, Ordering::Relaxed) + 1;
                // Logged at 1, 2, 4, 8 and so on, so that the log stays short, too.
                if lost.is_power_of_two() {
                    tracing::warn!(lost, "too many boot events: `muster node explain` will miss some");
                }
            }
            // The provisioner is ending.
            Err(TrySendError::Closed(_)) => {}
        }
    }
}

/// A thousand machines that boot at once cause a few events each. This needs about 1 MB.
const MOST: usize = 4096;
/// For finished downloads, which a discovery window must not miss in a flood of packets.
const RESERVED: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_dropped_and_counted() {
        let (events, mut heard) = queue();
        let name = |n: usize| BootEventKind::TftpStart { name: n.to_string() };
        for n in 0..MOST + 100 {
            events.send(None, IpAddr::from([10, 0, 0, 1]), name(n));
        }
        assert_eq!((heard.len(), events.lost.load(Ordering::Relaxed)), (MOST, 100));
        assert_eq!(heard.try_recv().unwrap().what, name(0), "the oldest are kept");
        events.send(None, IpAddr::from([10, 0, 0, 1]), name(7));
        assert_eq!(heard.len(), MOST);
        let done = BootEventKind::TftpDone { name: "a.efi".into(), bytes: 1, ms: 1 };
        events.send(None, IpAddr::from([10, 0, 0, 1]), done);
        assert_eq!(heard.len(), MOST + 1, "a finished download still has room");
    }
}
