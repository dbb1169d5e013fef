//! The errors of the node service's parts, and which of them become conditions.

use muster_protocol::condition::{ConditionCode, Conditions};
use muster_protocol::hint::{Hinted, in_one_line};
use muster_protocol::words;
use std::collections::BTreeMap;

words!(
    /// The part of the service that has a problem. Each part sets and clears its own.
    Topic {
        Address = "address",
        Clock = "clock",
        ClockFile = "clock file",
        Command = "command",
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
        Ntp = "ntp",
        Numbers = "numbers",
        Provisioner = "provisioner",
        Record = "record",
        Registries = "registries",
        Reserve = "reserve",
        Roster = "roster",
        SealedToken = "sealed token",
        Settings = "settings",
        Shm = "shm",
        Sickness = "sickness",
        Slot = "slot",
        Snapshot = "snapshot",
        State = "state",
        Systemd = "systemd",
        Token = "token",
        Trial = "trial",
        Unsaved = "unsaved",
        Version = "version",
        Vip = "virtual address",
    }
);

/// When the status shows a problem. All of them are logged.
enum Visibility {
    Always(ConditionCode),
    /// It can explain why the node is not ready. On a ready node it is routine, or left over from the start.
    UnlessReady(ConditionCode),
    LogOnly,
}

impl Topic {
    /// For errors of the OS, which bring no hint of their own.
    fn default_hint(self) -> Option<&'static str> {
        match self {
            Self::Hosts => Some(
                "check that its disk is writable and not full; a revoked SSH key may work, at least after a reboot",
            ),
            Self::Lan => Some("stop the program that uses the port; `ss -lntup` on the node names it"),
            Self::Unsaved => Some(
                "repair /var; until then, a reboot without the provisioner loses its latest edits and revocations",
            ),
            _ => None,
        }
    }

    fn visibility(self, has_started_k3s: bool) -> Visibility {
        use ConditionCode as Code;
        use Visibility::{Always, LogOnly, UnlessReady};
        match self {
            Self::Address | Self::Lease => Always(Code::Address),
            Self::Clock | Self::Ntp => Always(Code::Clock),
            Self::Command => Always(Code::CommandRefused),
            Self::Files => Always(Code::Download),
            Self::Hosts => Always(Code::HostFiles),
            Self::Kata | Self::KataDeploy | Self::Shm => Always(Code::KataProblem),
            Self::Lan => Always(Code::StatusPorts),
            Self::Login | Self::Logins | Self::Registries => Always(Code::Registries),
            Self::Manifest | Self::Roster => Always(Code::UpdateRefused),
            Self::Leaving | Self::Numbers | Self::State | Self::Trial | Self::Unsaved => {
                Always(Code::StateFiles)
            }
            Self::Slot => Always(Code::OsSlot),
            Self::Vip => Always(Code::VipUnavailable),
            Self::Gate
            | Self::Grant
            | Self::Member
            | Self::Record
            | Self::SealedToken
            | Self::Snapshot
            | Self::Systemd
            | Self::Token => UnlessReady(Code::StartRefused),
            Self::Version => UnlessReady(Code::ClusterWaits),
            Self::Provisioner if has_started_k3s => UnlessReady(Code::ProvisionerUnreachable),
            Self::Provisioner => UnlessReady(Code::NeedsProvisioner),
            // A disk that refuses these files has a condition of its own, and so have failed settings and sicknesses.
            Self::ClockFile | Self::Reserve | Self::Settings | Self::Sickness => LogOnly,
        }
    }
}

/// Current problems by topic.
#[derive(Debug, Clone, Default)]
pub(super) struct Problems(BTreeMap<Topic, Hinted>);

impl Problems {
    /// Logs a new problem once and keeps it. `None` removes it.
    pub(super) fn update_hinted(&mut self, about: Topic, problem: Option<Hinted>) {
        let Some(problem) = problem else { return drop(self.0.remove(&about)) };
        if self.0.get(&about) != Some(&problem) {
            tracing::warn!("{about}: {}", problem.clone().one_line());
            self.0.insert(about, problem);
        }
    }

    /// The same for a plain message, or the one-line form of an error.
    pub(super) fn update(&mut self, about: Topic, problem: Option<String>) {
        self.update_hinted(about, problem.as_deref().map(Hinted::of_line));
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

    pub(super) fn get(&self, about: Topic) -> Option<&Hinted> {
        self.0.get(&about)
    }

    /// The problems that the status shows. On a ready node, none of them is blocking.
    pub(super) fn to_conditions(&self, is_ready: bool, has_started_k3s: bool) -> Conditions {
        let to_condition = |(about, problem): (&Topic, &Hinted)| match about.visibility(has_started_k3s) {
            Visibility::Always(code) => {
                let mut condition = code.hinted(problem.clone());
                condition.hint = condition.hint.or(about.default_hint().map(Into::into));
                Some(condition)
            }
            Visibility::UnlessReady(code) => (!is_ready).then(|| code.hinted(problem.clone())),
            Visibility::LogOnly => None,
        };
        self.0.iter().filter_map(to_condition).collect()
    }
}
