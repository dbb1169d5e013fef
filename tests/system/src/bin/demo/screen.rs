//! Follows `muster status`, and prints a line when a machine's state changes.

use netns::stop;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use system_tests::site::Site;

/// From one change to the next, on a busy computer.
pub(crate) const LIMIT: Duration = Duration::from_secs(300);

/// The state of each machine, by its name.
type States = BTreeMap<String, String>;

pub(crate) struct Screen {
    began: Instant,
    states: States,
    /// What was printed last about each machine.
    shown: BTreeMap<String, String>,
}

impl Screen {
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), states: BTreeMap::new(), shown: BTreeMap::new() }
    }

    /// The time since power-on.
    pub(crate) fn seconds(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }

    pub(crate) fn until_ready(&mut self, site: &Site, what: &str) {
        self.until(site, what, |states| states.values().all(|state| state == "ready"));
    }

    /// A new server is ready some seconds before its join releases the lock. Until then, no other change can begin.
    pub(crate) fn until_settled(&mut self, site: &Site, what: &str) {
        self.until(site, what, |states| {
            states.values().all(|state| state == "ready") && site.provisioner.lock().is_none()
        });
    }

    pub(crate) fn until(&mut self, site: &Site, what: &str, is_so: impl Fn(&States) -> bool) {
        let since = Instant::now();
        loop {
            let status = site.provisioner.json(&["status", "-o", "json"]);
            self.show(&status);
            if is_so(&self.states) {
                return;
            }
            for (name, container) in &site.blank {
                let log = || container.machine.log("agent.log", 12);
                assert!(container.machine.goes_on(), "{name} went off by itself.\n{}", log());
            }
            let late =
                || format!("After {LIMIT:?}, not yet: {what}.\n{:?}{}", self.states, site.provisioner.log());
            assert!(since.elapsed() < LIMIT, "{}", late());
            stop::pause(Duration::from_millis(500)).expect("goes on until Ctrl-C");
        }
    }

    fn show(&mut self, status: &Value) {
        for machine in status["machines"].as_array().into_iter().flatten() {
            let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
            let (name, state) = (text(&machine["name"]), text(&machine["state"]));
            let doing = match machine["change"]["why"].as_str() {
                // The demo itself does what a hint says.
                Some(why) if state == "waiting" => {
                    format!("{state}: {}", why.split(" (hint").next().unwrap_or(why))
                }
                _ => state.clone(),
            };
            self.states.insert(name.clone(), state);
            if self.shown.insert(name.clone(), doing.clone()).is_none_or(|before| before != doing)
                && doing != "unseen"
            {
                println!("{:>5.0} s  {name:12} {doing}", self.seconds());
            }
        }
    }
}
