//! The state that all tasks of one server share.

use crate::base::faults::Faults;
use crate::base::http::Client;
use crate::base::log;
use crate::base::paths::Paths;
use crate::base::settings::Settings;
use crate::etcd::gateway::Gateway;
use crate::kubernetes::programs::Kubernetes;
use crate::server::bootstrap::Secrets;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Instant;
use tokio::sync::{Notify, mpsc};

/// The state of the datastore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    NotStarted,
    Etcd,
    /// The member was removed while it was down: etcd has ended, the process stays.
    Lingering,
}

/// How the process ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// By a signal.
    Stopped,
    /// `level=fatal msg="…"`.
    Fatal(String),
    /// `level=error msg="Shutdown request received: …"`.
    Shutdown(String),
    /// As a failure whose message is already logged.
    Silent,
    /// cluster-reset is done: the same line as a shutdown, but no failure.
    Reset,
}

impl From<anyhow::Error> for End {
    fn from(error: anyhow::Error) -> Self {
        Self::Fatal(format!("{error:#}"))
    }
}

impl End {
    /// Logs the last line, and returns the exit status.
    pub fn report(&self) -> i32 {
        match self {
            Self::Stopped => 0,
            Self::Silent => 1,
            Self::Fatal(text) => {
                log::fatal(text);
                1
            }
            Self::Shutdown(text) => {
                log::error(&format!("Shutdown request received: {text:?}"));
                1
            }
            Self::Reset => {
                log::error(&format!("Shutdown request received: {:?}", k3s_model::texts::RESET_DONE));
                0
            }
        }
    }
}

pub struct K3s {
    pub settings: Settings,
    pub paths: Paths,
    pub release: String,
    pub node: String,
    pub ip: String,
    pub secrets: Secrets,
    pub member_name: RefCell<String>,
    /// In the full mode, it is used only for what k3s itself stores: node passwords, its lease and the CAs.
    pub gateway: Rc<Gateway>,
    /// `None` in the light mode.
    pub kubernetes: Option<Kubernetes>,
    /// This server's own API, for an administrator.
    pub api: Client,
    pub phase: Cell<Phase>,
    /// This server is a voter and knows a leader, and its API answers.
    pub ready: Cell<bool>,
    /// This process has seen itself in the member list.
    pub listed: Cell<bool>,
    /// When etcd last had a quorum.
    pub quorum_seen: Cell<Instant>,
    pub faults: Faults,
    /// Wakes the controllers after a deletion.
    pub nudge: Notify,
    pub ends: mpsc::UnboundedSender<End>,
}

impl K3s {
    pub fn end(&self, end: End) {
        let _ = self.ends.send(end);
    }
}
