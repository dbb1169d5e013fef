//! Installs everything that k3s needs before its first start: Kata, then k3s's own files. Blocking.

use crate::clock::uptime_ms;
use crate::net::fetch::{Http, Source};
use crate::node::artifacts::download::Fetcher;
use crate::node::k3s::files::{self, PlaceError};
use crate::node::kata::{self, KataError};
use crate::node::report::stages::begins;
use crate::state::Root;
use muster_protocol::manifest::Manifest;
use muster_protocol::status::Progress;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

#[derive(Debug, thiserror::Error)]
pub(super) enum PrepareError {
    #[error("cannot install Kata")]
    Kata(#[from] KataError),
    #[error("cannot install k3s")]
    K3s(#[from] PlaceError),
}

impl PrepareError {
    /// The step that failed.
    pub(super) fn step(&self) -> &'static str {
        match self {
            Self::Kata(_) => "kata",
            Self::K3s(_) => "k3s",
        }
    }
}

/// Start and end of a step, in milliseconds since the kernel started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    pub started_ms: u64,
    pub ended_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Prepared {
    /// `None` if this node does not run Kata.
    pub kata: Option<Span>,
    pub k3s: Span,
    /// Versions that are installed but not used, because this node runs another one.
    /// Only an upgrade may switch.
    pub waiting: Vec<String>,
}

/// The progress of the current download, and when each step first began and ended. The service reads it while
/// the thread works. Later attempts do not change the times.
#[derive(Debug, Clone, Default)]
pub(super) struct Meter(Arc<Mutex<Measured>>);

#[derive(Debug, Default)]
struct Measured {
    present: Option<Progress>,
    /// When each step started and ended.
    steps: BTreeMap<&'static str, (u64, Option<u64>)>,
    has_kata: bool,
}

impl Meter {
    pub(super) fn read(&self) -> Option<Progress> {
        self.with(|measured| measured.present.clone())
    }

    /// All files of the Kata that this node runs were verified.
    pub(super) fn has_kata(&self) -> bool {
        self.with(|measured| measured.has_kata)
    }

    fn set(&self, progress: Option<Progress>) {
        self.with(|measured| measured.present = progress);
    }

    fn of<'a>(&'a self, step: &'a str) -> impl FnMut(u64, u64) + 'a {
        move |done, total| self.set(Some(Progress { step: step.into(), done, total }))
    }

    /// Records the start of a step. Returns whether this is its first attempt.
    fn begins(&self, step: &'static str, now_ms: u64) -> bool {
        self.with(|measured| {
            let first = !measured.steps.contains_key(step);
            measured.steps.entry(step).or_insert((now_ms, None));
            first
        })
    }

    fn ended(&self, step: &'static str, now_ms: u64) -> Span {
        self.with(|measured| {
            let (started_ms, end) = measured.steps.entry(step).or_insert((now_ms, None));
            Span { started_ms: *started_ms, ended_ms: *end.get_or_insert(now_ms) }
        })
    }

    fn with<T>(&self, work: impl FnOnce(&mut Measured) -> T) -> T {
        work(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// `may_replace` allows switching from other versions. It is true until k3s was first started.
pub(super) fn prepare(
    root: &Root,
    manifest: &Manifest,
    artifacts: Option<SocketAddr>,
    may_replace: bool,
    meter: &Meter,
) -> Result<Prepared, PrepareError> {
    let mut http = artifacts.map(Http::new);
    let done = steps(root, manifest, http.as_mut().map(|http| http as &mut dyn Source), may_replace, meter);
    meter.set(None);
    done
}

fn steps(
    root: &Root,
    manifest: &Manifest,
    mut source: Option<&mut dyn Source>,
    may_replace: bool,
    meter: &Meter,
) -> Result<Prepared, PrepareError> {
    let mut waiting = Vec::new();
    let mut spans = None;
    if let Some(wanted) = &manifest.kata {
        if meter.begins("kata", uptime_ms()) {
            begins(root, "kata");
        }
        // After a restart during an upgrade, the old version is used until the new one is downloaded.
        if !may_replace && kata::current(root).is_some_and(|current| current != wanted.version) {
            let is_intact = kata::files_are_intact(root);
            meter.with(|measured| measured.has_kata = is_intact);
        }
        let mut progress = meter.of("kata");
        let mut fetcher = source.as_deref_mut().map(|source| Fetcher { source, progress: &mut progress });
        let placed = kata::install(root, wanted, &manifest.k3s.version, fetcher.as_mut(), may_replace)?;
        if !placed.current {
            waiting.push(format!(
                "Kata {} is installed, but this node still runs another version",
                wanted.version
            ));
        }
        spans = Some(meter.ended("kata", uptime_ms()));
    }
    if meter.begins("k3s", uptime_ms()) {
        begins(root, "k3s");
    }
    let mut progress = meter.of("k3s");
    let mut fetcher = source.map(|source| Fetcher { source, progress: &mut progress });
    if !files::place(root, &manifest.k3s, fetcher.as_mut(), may_replace)? {
        waiting.push(format!(
            "k3s {} is installed, but this node still runs another version",
            manifest.k3s.version
        ));
    }
    Ok(Prepared { kata: spans, k3s: meter.ended("k3s", uptime_ms()), waiting })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::artifacts::download::tests::MemoryArtifacts;
    use crate::node::kata::testing::release;
    use crate::testing::{Cluster, scratch};
    use muster_protocol::ids::Digest;

    fn manifest() -> (Manifest, MemoryArtifacts) {
        let mut manifest = Cluster::new().manifest(4);
        let archive = release("4.1.0");
        let kata = manifest.kata.as_mut().unwrap();
        (kata.archive, kata.archive_bytes) = (Digest::of(&archive), archive.len() as u64);
        (manifest, MemoryArtifacts::new(vec![archive, b"k3s binary".to_vec()]))
    }

    #[test]
    fn kata_comes_before_k3s() {
        let root = scratch();
        let (manifest, mut artifacts) = manifest();
        let done = steps(&root, &manifest, Some(&mut artifacts), true, &Meter::default()).unwrap();
        assert!(done.kata.unwrap().ended_ms <= done.k3s.started_ms);
        assert!(done.waiting.is_empty());
        steps(&root, &manifest, None, false, &Meter::default()).unwrap();
    }

    #[test]
    fn without_kata_there_is_no_k3s() {
        let root = scratch();
        let (manifest, mut artifacts) = manifest();
        artifacts.files.remove(0);
        let failed = steps(&root, &manifest, Some(&mut artifacts), true, &Meter::default());
        assert!(matches!(failed, Err(PrepareError::Kata(_))));
        assert!(!root.exists("/var/lib/muster/k3s/current"));
    }

    #[test]
    fn a_step_begins_with_its_first_try_and_ends_once() {
        let meter = Meter::default();
        assert!(meter.begins("kata", 10) && !meter.begins("kata", 20));
        assert_eq!(meter.ended("kata", 30), Span { started_ms: 10, ended_ms: 30 });
        assert!(!meter.begins("kata", 40), "looked at again, because k3s failed");
        assert_eq!(meter.ended("kata", 50), Span { started_ms: 10, ended_ms: 30 });
        assert!(meter.begins("k3s", 35));
    }

    #[test]
    fn a_role_without_kata_gets_none() {
        let root = scratch();
        let (mut manifest, mut artifacts) = manifest();
        manifest.kata = None;
        let done = steps(&root, &manifest, Some(&mut artifacts), true, &Meter::default()).unwrap();
        assert_eq!(done.kata, None);
        assert!(!root.exists("/var/lib/muster/kata") && kata::current(&root).is_none());
    }

    #[test]
    fn after_a_restart_in_the_middle_of_a_download_the_old_kata_counts() {
        let root = scratch();
        let (mut manifest, mut artifacts) = manifest();
        let meter = Meter::default();
        steps(&root, &manifest, Some(&mut artifacts), true, &meter).unwrap();
        assert!(!meter.has_kata(), "it is the wanted one, and was verified by its install");
        let kata = manifest.kata.as_mut().unwrap();
        (kata.version, kata.archive) = ("4.2.0".into(), Digest::of(b"not here yet"));
        let failed = steps(&root, &manifest, None, false, &meter);
        assert!(matches!(failed, Err(PrepareError::Kata(_))) && meter.has_kata());
        std::fs::remove_file(root.path("/var/lib/muster/kata/4.1.0/VERSION")).unwrap();
        let _failed = steps(&root, &manifest, None, false, &meter);
        assert!(!meter.has_kata(), "its files are gone");
    }
}
