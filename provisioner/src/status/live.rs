//! What is kept in memory about each machine: its last status, and when its kernel started.

use crate::context::{Now, Requester};
use muster_protocol::hello::{Hello, Wait};
use muster_protocol::keys::Fingerprint;
use muster_protocol::status::{State, Status};
use std::cmp::Ordering;

/// A machine that says nothing for this long is silent, whatever it said last.
pub const SILENT_MS: u64 = 30_000;

#[derive(Debug, Clone)]
pub struct LiveStatus {
    pub key: Fingerprint,
    pub heard_mono_ms: u64,
    pub heard_unix_ms: u64,
    pub hello: Option<HelloSeen>,
    pub status: Option<Status>,
    /// The sequence number of the last report, if that was older than `status`.
    discarded_sequence: Option<u64>,
    /// A hello of the boot image came after the status of its installed system, so that system no longer runs.
    pub has_rebooted: bool,
    /// When the kernel of the status's boot started, by our clock; the earliest estimate is the best one, because
    /// every delay on the way makes it later.
    pub kernel_unix_ms: u64,
    /// When it began to report the API's virtual IP, on the monotonic clock.
    pub vip_since_ms: Option<u64>,
    /// It is on its way from the boot image to its installed system.
    pub restarts: bool,
    /// Its agent's last message needs a newer muster.
    pub newer_agent: bool,
}

/// The answers to a machine's hellos.
#[derive(Debug, Clone)]
pub struct HelloSeen {
    pub first_unix_ms: u64,
    /// When it first was told anything but to wait.
    pub let_go_unix_ms: Option<u64>,
    pub kernel_unix_ms: u64,
    pub wait: Option<Wait>,
}

impl LiveStatus {
    pub fn new(requester: &Requester, now: Now) -> Self {
        Self {
            key: requester.fingerprint(),
            heard_mono_ms: now.mono_ms,
            heard_unix_ms: now.unix_ms,
            hello: None,
            status: None,
            discarded_sequence: None,
            has_rebooted: false,
            kernel_unix_ms: 0,
            vip_since_ms: None,
            restarts: false,
            newer_agent: false,
        }
    }

    fn heard(&mut self, requester: &Requester, now: Now) {
        self.key = requester.fingerprint();
        self.heard_mono_ms = now.mono_ms;
        self.heard_unix_ms = now.unix_ms;
        self.newer_agent = false;
    }

    pub fn note_newer_agent(&mut self, requester: &Requester, now: Now) {
        self.heard(requester, now);
        self.newer_agent = true;
    }

    pub fn note_hello(&mut self, requester: &Requester, now: Now, hello: &Hello, wait: Option<Wait>) {
        // The hello of `muster adopt` does not show that the node is still ready.
        let was_ready = self.key == requester.fingerprint()
            && self.status.as_ref().is_some_and(|it| it.state == State::Ready);
        if !(hello.adopted && was_ready && wait.is_none()) {
            self.heard(requester, now);
        }
        // The running service of an adopted machine says hello, too.
        self.has_rebooted = !hello.adopted && self.status.as_ref().is_some_and(Status::is_of_a_node);
        let kernel_unix_ms = now.unix_ms.saturating_sub(hello.uptime_ms);
        let let_go = wait.is_none().then_some(now.unix_ms);
        match &mut self.hello {
            // The same boot, give or take what the network adds.
            Some(seen) if seen.kernel_unix_ms.abs_diff(kernel_unix_ms) < 5_000 => {
                seen.let_go_unix_ms = seen.let_go_unix_ms.or(let_go);
                seen.wait = wait;
            }
            Some(_) | None => {
                self.hello = Some(HelloSeen {
                    first_unix_ms: now.unix_ms,
                    let_go_unix_ms: let_go,
                    kernel_unix_ms,
                    wait,
                });
            }
        }
    }

    /// Returns whether the status is taken. One that is older than the last of its boot was delayed, and proves nothing.
    /// If the next one continues from there, the machine was restored from a snapshot with its memory.
    pub fn note_status(&mut self, requester: &Requester, now: Now, status: &Status) -> bool {
        let same_key = self.key == requester.fingerprint();
        let last = self.status.as_ref().filter(|last| same_key && last.boot == status.boot);
        let order = last.map(|last| status.sequence.cmp(&last.sequence));
        let continues = self.discarded_sequence.take().is_some_and(|discarded| discarded < status.sequence);
        if order == Some(Ordering::Less) && !continues {
            self.discarded_sequence = Some(status.sequence);
            return false;
        }
        self.heard(requester, now);
        if order == Some(Ordering::Equal) {
            return false;
        }
        let kernel = now.unix_ms.saturating_sub(status.uptime_ms);
        let known = (order == Some(Ordering::Greater)).then_some(self.kernel_unix_ms);
        self.kernel_unix_ms = known.map_or(kernel, |known| known.min(kernel));
        self.restarts &= !status.is_of_a_node();
        self.has_rebooted = false;
        self.vip_since_ms = status.evidence.holds_vip.then(|| self.vip_since_ms.unwrap_or(now.mono_ms));
        self.status = Some(status.clone());
        true
    }

    pub fn silent_for(&self, mono_ms: u64) -> Option<u64> {
        let silent = mono_ms.saturating_sub(self.heard_mono_ms);
        (silent > SILENT_MS).then_some(silent)
    }
}
