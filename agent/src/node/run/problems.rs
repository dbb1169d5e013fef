//! The node's current problems. The status contains them.

use muster_protocol::hint::in_one_line;
use muster_protocol::words;
use std::collections::BTreeMap;

words!(
    /// What a problem is about. The status lists problems in this order.
    Topic {
        Address = "address",
        Clock = "clock",
        ClockFile = "clock file",
        Files = "files",
        Gate = "gate",
        Grant = "grant",
        Hosts = "hosts",
        Kata = "kata",
        KataDeploy = "kata-deploy",
        Lan = "lan",
        Lease = "lease",
        Leaving = "leaving",
        Login = "login",
        Logins = "logins",
        Manifest = "manifest",
        Member = "member",
        Numbers = "numbers",
        Provisioner = "provisioner",
        Record = "record",
        Registries = "registries",
        Roster = "roster",
        SealedToken = "sealed token",
        Settings = "settings",
        Shm = "shm",
        Slot = "slot",
        Snapshot = "snapshot",
        State = "state",
        Systemd = "systemd",
        Token = "token",
        Trial = "trial",
        Version = "version",
        Vip = "virtual address",
    }
);

/// Current problems by topic, each in one line.
#[derive(Debug, Default)]
pub(super) struct Problems(BTreeMap<Topic, String>);

impl Problems {
    /// Logs a new problem once and keeps it. `None` removes it.
    pub(super) fn update(&mut self, about: Topic, problem: Option<String>) {
        let Some(text) = problem else { return drop(self.0.remove(&about)) };
        if self.0.get(&about) != Some(&text) {
            tracing::warn!("{about}: {text}");
            self.0.insert(about, text);
        }
    }

    pub(super) fn error(&mut self, about: Topic, error: &(dyn std::error::Error + 'static)) {
        self.update(about, Some(in_one_line(error, None)));
    }

    /// Keeps an error as the problem. A success removes it and returns the value.
    pub(super) fn check<T>(
        &mut self,
        about: Topic,
        result: Result<T, impl Into<anyhow::Error>>,
    ) -> Option<T> {
        let result = result.map_err(Into::into);
        self.update(about, result.as_ref().err().map(|error| in_one_line(error.as_ref(), None)));
        result.ok()
    }

    /// The problems whose topic is `wanted`.
    pub(super) fn lines(&self, wanted: impl Fn(Topic) -> bool) -> Vec<String> {
        self.0.iter().filter(|(about, _)| wanted(**about)).map(|(_, text)| text.clone()).collect()
    }
}
