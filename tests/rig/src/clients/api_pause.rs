//! Writes to the API through the virtual IP ten times a second. No write waits for an earlier one, so the longest time
//! between two acknowledgements is the API's pause, and not the client's timeout.

use super::api::Api;
use crate::locked;
use crate::vip::VIP;
use crate::wait::{Repeating, clock_ms, wait};
use netns::Netns;
use serde_json::json;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The virtual IP can move seconds after the API first answers again, so the client ends only after this many more writes.
const FINAL_WRITES: usize = 50;
/// One for each write that can be under way. Writes to the same object conflict, and the API server's retries would prolong
/// every pause.
const OBJECTS: u128 = WRITE_TIMEOUT.as_millis() / WRITE_INTERVAL.as_millis();

/// The objects that the client writes to, for `kubectl apply`.
pub fn format_objects() -> String {
    let objects = (0..OBJECTS).map(
        |n| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("writes-{n}")}}),
    );
    json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter(objects)}).to_string()
}

pub struct ApiClient {
    acknowledged: Arc<Mutex<Vec<Instant>>>,
    _writing: Repeating<u128>,
}

impl ApiClient {
    pub fn start(host: &Netns, api: &Api) -> Self {
        let acknowledged: Arc<Mutex<Vec<Instant>>> = Arc::default();
        let api = api.clone();
        let times = acknowledged.clone();
        let write = move |object: u128| {
            let path = format!("/api/v1/namespaces/default/configmaps/writes-{object}");
            let patch = json!({"data": {"time": clock_ms().to_string()}});
            if api.patch(VIP, &path, &patch, WRITE_TIMEOUT) {
                locked(&times).push(Instant::now());
            }
        };
        let start_write = move |count: &mut u128| {
            *count += 1;
            let object = *count % OBJECTS;
            let write = write.clone();
            std::thread::spawn(move || write(object));
        };
        let _writing = Repeating::start(host, WRITE_INTERVAL, 0, start_write);
        wait("the API accepts writes", || !locked(&acknowledged).is_empty());
        Self { acknowledged, _writing }
    }

    /// Waits until the API works, and returns its longest pause and when that began.
    pub fn measure(self) -> (Duration, Instant) {
        let enough = locked(&self.acknowledged).len() + FINAL_WRITES;
        wait("the API accepts writes again", || locked(&self.acknowledged).len() >= enough);
        let times = locked(&self.acknowledged);
        times.windows(2).map(|pair| (pair[1] - pair[0], pair[0])).max().unwrap()
    }

    /// The same for a test, which logs when it began.
    pub fn end(self) -> Duration {
        let (pause, began) = self.measure();
        // The journals of the machines tell what happened then.
        println!(
            "the pause of {pause:.2?} began at {} (Unix ms)",
            u128::from(clock_ms()) - began.elapsed().as_millis()
        );
        pause
    }
}
