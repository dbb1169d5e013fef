//! Runs the DHCP, TFTP and HTTP servers in the test's own process, and collects their events.

use super::block_on;
use super::lan::{Folder, QuietLan};
use muster::{
    boot::{
        event::{BootEvent, BootEventKind},
        published::Published,
        table::BootTable,
    },
    serve::{boot_http, dhcp, events, lan_watch::LanWatch, tftp},
};
use netns::Netns;
use std::{
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};
use tokio::sync::{mpsc::Receiver, oneshot, watch};

/// Our servers and one client. The fields are dropped in this order: the servers must end before their namespaces.
pub(crate) struct Room {
    pub(crate) servers: Servers,
    pub(crate) published: Published,
    pub(crate) folder: Folder,
    pub(crate) client: Netns,
    pub(crate) lan: QuietLan,
}

/// Panics if one of these tools is missing.
pub(crate) fn room(tools: &[&str]) -> Room {
    let lan = QuietLan::with(tools);
    let (ours, client) = (lan.provisioner(), lan.add_host(50));
    let (published, folder) = (Published::default(), Folder::new());
    let servers = Servers::start(ours, BootTable::default(), &published);
    Room { servers, published, folder, client, lan }
}

/// Our servers. Dropping them ends them, and a panic in them fails the test.
pub(crate) struct Servers {
    heard: Receiver<BootEvent>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Servers {
    /// Starts all boot servers on this host.
    pub(crate) fn start(host: &Netns, table: BootTable, published: &Published) -> Self {
        let (events, heard) = events::queue();
        let (stop, stopped) = oneshot::channel::<()>();
        let (ready, is_ready) = mpsc::channel();
        let published = published.clone();
        let (_, tables) = watch::channel(table);
        let thread = host.run(move || {
            block_on(async move {
                let lan = LanWatch::new("eth0", Vec::new()).unwrap();
let dhcp_sockets = dhcp::open(&lan, 80).unwrap();
                let tftp_socket = tftp::open(&lan).unwrap();
                let http_socket = boot_http::open(&lan, 80).unwrap();
                ready.send(()).unwrap();
                tokio::select! {
                    end = dhcp::run(dhcp_sockets, tables, events.clone()) => panic!("DHCP ended: {end:?}"),
                    end = tftp::run(tftp_socket, published.clone(), events.clone()) => panic!("TFTP ended: {end:?}"),
                    end = boot_http::run(http_socket, published, events) => panic!("HTTP ended: {end:?}"),
                    _ = stopped => {}
                }
            });
        });
        is_ready.recv().unwrap();
        Self { heard, stop: Some(stop), thread: Some(thread) }
    }

    /// Waits for an event. Panics after a minute, and prints the events that came instead.
    pub(crate) fn wait_for(&mut self, mut wanted: impl FnMut(&BootEvent) -> bool) -> BootEvent {
        let deadline = Instant::now() + Duration::from_secs(60);
        let mut others = Vec::new();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match block_on(async { tokio::time::timeout(left, self.heard.recv()).await }) {
                Ok(Some(event)) if wanted(&event) => return event,
                Ok(Some(event)) => others.push(event),
                Ok(None) | Err(_) => panic!("not among {others:#?}"),
            }
        }
    }

    /// All events so far.
    pub(crate) fn told(&mut self) -> Vec<BootEventKind> {
        std::iter::from_fn(|| self.heard.try_recv().ok()).map(|event| event.what).collect()
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(Err(panic)) = self.thread.take().map(thread::JoinHandle::join)
            && !thread::panicking()
        {
            std::panic::resume_unwind(panic);
        }
    }
}
