//! Writes to the API through the virtual IP ten times a second. No write waits for an earlier one, so the longest time
//! between two acknowledgements is the API's pause, and not the client's timeout.

use super::site::Site;
use rig::locked;
use rig::vip::VIP;
use rig::wait::{Repeating, clock_ms, wait};
use serde_json::json;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The virtual IP can move seconds after the API first answers again, so the client ends only after this many more writes.
const FINAL_WRITES: usize = 50;

pub(super) struct ApiClient {
    acknowledged: Arc<Mutex<Vec<Instant>>>,
    _writing: Repeating<()>,
}

impl ApiClient {
    pub(super) fn start(site: &Site) -> Self {
        let acknowledged: Arc<Mutex<Vec<Instant>>> = Arc::default();
        let api = site.api.clone();
        let times = acknowledged.clone();
        let write = move || {
            let patch = json!({"data": {"time": clock_ms().to_string()}});
            if api.patch(VIP, "/api/v1/namespaces/default/configmaps/writes", &patch, WRITE_TIMEOUT) {
                locked(&times).push(Instant::now());
            }
        };
        let start_write = move |(): &mut ()| drop(std::thread::spawn(write.clone()));
        let _writing = Repeating::start(site.cluster.lan.provisioner(), WRITE_INTERVAL, (), start_write);
        wait("the API accepts writes", || !locked(&acknowledged).is_empty());
        Self { acknowledged, _writing }
    }

    /// Waits until the API works, and returns its longest pause.
    pub(super) fn end(self) -> Duration {
        let enough = locked(&self.acknowledged).len() + FINAL_WRITES;
        wait("the API accepts writes again", || locked(&self.acknowledged).len() >= enough);
        locked(&self.acknowledged).windows(2).map(|pair| pair[1] - pair[0]).max().unwrap()
    }
}
