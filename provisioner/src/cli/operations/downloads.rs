//! Downloads the k3s and Kata of cluster.toml, and registers them.

/// Shows the progress.
mod progress;

use super::archs::{Need, Reported};
use super::artifacts;
use crate::api::artifacts::{ArtifactFile, ArtifactRow};
use crate::cli::clock::now_unix_ms;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config::checked::Config;
use crate::fetch::download::{Meter, download};
use crate::fetch::plan::{self, Digests, Location, Release, ReleaseFile};
use crate::fetch::source::Source;
use crate::fetch::sums;
use crate::store::Store;
use crate::store::partial::Partial;
use crate::store::state_dir::StateDir;
use muster_protocol::ids::{Arch, Digest};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::Path;
use std::sync::{Mutex, mpsc};
use std::thread;

/// A file to download, and the digest that it must have.
struct Job<'a> {
    /// The number of its release.
    release: usize,
    file: &'a ReleaseFile,
    digest: Digest,
    meter: Meter,
}

/// The environment variable that names a mirror of the releases.
pub(crate) const MIRROR_VARIABLE: &str = "MUSTER_RELEASES";

/// The releases of `config` for `arch`, or else for the architectures that its machines can have.
pub(crate) fn select_releases(common: &Common, config: &Config, arch: Option<Arch>) -> Vec<(Release, Need)> {
    let reported = Reported::read(common, config);
    let with_need = |release| {
        let need = if arch.is_some() { Need::Yes } else { reported.need_of(config, &release) };
        (need != Need::No).then_some((release, need))
    };
    plan::releases(config, arch).into_iter().filter_map(with_need).collect()
}

/// Takes the files from `directory`, or else from `mirror`, or else from GitHub.
pub(crate) fn fetch_releases(
    common: &Common,
    selected: Vec<(Release, Need)>,
    directory: Option<&Path>,
    mirror: Option<String>,
) -> Result<(), Failure> {
    let (releases, needs): (Vec<Release>, Vec<Need>) = selected.into_iter().unzip();
    if releases.is_empty() {
        return Err(Code::Usage.because("no declared machine has this architecture\nhint: leave out --arch"));
    }
    let state = StateDir::new(&common.state);
    // Checked before gigabytes are downloaded for a store that does not exist.
    Store::find(&state.store())?;
    if releases.iter().any(|release| matches!(release.digests, Digests::Given(_))) {
        refuse_old_digests(&releases, &artifacts::list_registered(common)?)?;
    }
    let source = match directory {
        Some(folder) => Source::Folder(folder.into()),
        None => Source::web(mirror)?,
    };
    if source.is_open_to_changes() {
        print::note(
            "warning: this mirror has no TLS: an attacker on the network path can replace programs that run as root on all nodes\nhint: use a URL with https://, or a directory (--from DIR)",
        );
    }
    let mut failures = Vec::new();
    let jobs = jobs(&releases, &source, &mut failures);
    let kept: Vec<String> = jobs.iter().map(|job| job.digest.to_string()).collect();
    if failures.is_empty() {
        Partial::forget_others(&state.artifacts(), &kept)?;
    }
    let files = download_all(&source, &jobs, &state.artifacts(), &mut failures);
    let whole = |(number, release): (usize, &Release)| {
        let files: Vec<ArtifactFile> =
            files.iter().filter(|(of, _)| *of == number).map(|(_, file)| file.clone()).collect();
        (files.len() == release.files.len())
            .then(|| ArtifactRow::new(release.kind, release.arch, &release.version, files, now_unix_ms()))
    };
    let rows: Vec<ArtifactRow> = releases.iter().enumerate().filter_map(whole).collect();
    artifacts::register_all(common, &state, &rows)?;
    let Some(last) = failures.pop() else { return Ok(()) };
    let is_here =
        |release: &Release| rows.iter().any(|row| (row.kind, row.arch) == (release.kind, release.arch));
    if releases.iter().zip(needs).all(|(release, need)| is_here(release) || need == Need::Perhaps) {
        let why = format!("{:#}", last.into_error());
        print::note(&format!(
            "note: the files for aarch64 were not fetched, and only an arm64 machine needs them: {}",
            why.lines().next().unwrap_or_default()
        ));
        return Ok(());
    }
    for failure in failures {
        failure.say();
    }
    Err(last)
}

/// Finds out whether `cluster.toml` has a new version of Kata, but still the digest of the one before. That
/// archive is here already, and would be registered as the new version.
fn refuse_old_digests(releases: &[Release], registered: &[ArtifactRow]) -> anyhow::Result<()> {
    for release in releases {
        let Digests::Given(digest) = release.digests else { continue };
        let is_other = |row: &&ArtifactRow| row.kind == release.kind && row.version != release.version;
        let mut others = registered.iter().filter(is_other);
        if let Some(row) = others.find(|row| row.files.iter().any(|file| file.digest == digest)) {
            anyhow::bail!(
                "[kata] sha256 in cluster.toml is the digest of Kata {}, not of {}\nhint: set it to the digest of the new archive, or delete sha256",
                row.version,
                release.version
            );
        }
    }
    Ok(())
}

/// All files of these releases, with their published digests.
fn jobs<'a>(releases: &'a [Release], source: &Source, failures: &mut Vec<Failure>) -> Vec<Job<'a>> {
    let mut published = DigestLists { source, lists: BTreeMap::new() };
    let mut jobs = Vec::new();
    for (number, release) in releases.iter().enumerate() {
        for file in &release.files {
            match published.digest(&release.digests, file.location.name()) {
                Ok(digest) => jobs.push(Job { release: number, file, digest, meter: Meter::default() }),
                Err(error) => {
                    let what = format!("cannot fetch {} {}", release.kind, release.version);
                    failures.push(error.context(what).into());
                    break;
                }
            }
        }
    }
    jobs
}

/// Reads each list of digests only once.
struct DigestLists<'a> {
    source: &'a Source,
    lists: BTreeMap<&'a Location, Vec<u8>>,
}

impl<'a> DigestLists<'a> {
    fn digest(&mut self, digests: &'a Digests, name: &str) -> anyhow::Result<Digest> {
        let (location, find): (_, fn(&str, &[u8], &str) -> _) = match digests {
            Digests::Given(digest) => return Ok(*digest),
            Digests::Sums(location) => (location, sums::of_lines),
            Digests::ReleaseData(location) => (location, sums::of_release),
        };
        let list = match self.lists.entry(location) {
            Entry::Occupied(list) => list.into_mut(),
            Entry::Vacant(place) => place.insert(self.source.read(location)?),
        };
        find(&self.source.name_of(location), list, name)
    }
}

/// Downloads all files at the same time, each over its own connection. A file that several releases have is downloaded
/// once. Returns those that are complete, with the number of their release.
fn download_all(
    source: &Source,
    jobs: &[Job<'_>],
    folder: &Path,
    failures: &mut Vec<Failure>,
) -> Vec<(usize, ArtifactFile)> {
    let shown: Vec<(&str, &Meter)> = jobs.iter().map(|job| (job.file.location.name(), &job.meter)).collect();
    let (running, until) = mpsc::channel::<()>();
    let writers: BTreeMap<Digest, Mutex<()>> =
        jobs.iter().map(|job| (job.digest, Mutex::default())).collect();
    thread::scope(|scope| {
        let (shown, writers) = (&shown, &writers);
        scope.spawn(move || progress::show(shown, &until));
        let downloads = jobs.iter().map(|job| {
            let file = job.file;
            let work = move || {
                let _turn = writers[&job.digest].lock();
                download(source, &file.location, job.digest, folder, &job.meter)
            };
            (job, scope.spawn(work))
        });
        let downloads: Vec<_> = downloads.collect();
        let mut files = Vec::new();
        let mut without_space = Vec::new();
        for (job, download) in downloads {
            match download.join() {
                Ok(Ok(bytes)) => {
                    let ReleaseFile { path, mode, .. } = job.file.clone();
                    files.push((job.release, ArtifactFile { path, mode, digest: job.digest, bytes }));
                }
                Ok(Err(error)) if error.is_full() => without_space.push(job),
                Ok(Err(error)) => failures.push(error.into()),
                Err(_) => failures.push(anyhow::anyhow!("the download of `{}` ended", job.file.path).into()),
            }
        }
        drop(running);
        if !without_space.is_empty() {
            failures.push(disk_is_full(folder, &without_space).into());
        }
        files
    })
}

fn disk_is_full(folder: &Path, jobs: &[&Job<'_>]) -> anyhow::Error {
    let names: Vec<&str> = jobs.iter().map(|job| job.file.location.name()).collect();
    let needed = match jobs.iter().map(|job| job.meter.total()).sum::<u64>() {
        // The server did not name the size.
        0 => "some space".to_string(),
        bytes => print::bytes(bytes),
    };
    anyhow::anyhow!(
        "`{}` has no space left for {}\nhint: free {needed} there, then run `muster fetch` again",
        folder.display(),
        names.join(", ")
    )
}
