//! Checks that a new proxy accepts connections. A node with a wrong one stays ready, but can pull no image.

use crate::tasks::Task;
use muster_protocol::image_pulls::parse_proxy;
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct ProxyCheck {
    /// It returns the URL if the proxy has accepted. Resolving its name can take longer than a round.
    attempt: Task<Option<String>>,
    reached: Option<String>,
    /// A proxy is on trial, and has not accepted a connection yet.
    pub(super) is_unreachable: bool,
}

impl ProxyCheck {
    /// Call this in every round.
    pub(super) async fn follow(&mut self, on_trial: Option<&String>) {
        if let Some(Ok(reached)) = self.attempt.try_join().await {
            self.reached = reached;
        }
        self.reached.take_if(|url| Some(&*url) != on_trial);
        self.is_unreachable = on_trial != self.reached.as_ref();
        if self.is_unreachable && !self.attempt.is_busy() {
            let url = on_trial.cloned();
            self.attempt = Task::start_blocking(|| url.filter(|url| accepts_connections(url)));
        }
    }
}

fn accepts_connections(url: &str) -> bool {
    let addresses = parse_proxy(url).and_then(|proxy| proxy.to_socket_addrs().ok());
    addresses
        .into_iter()
        .flatten()
        .any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
}
