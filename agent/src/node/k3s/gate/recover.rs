//! `muster-agent recover`: disaster recovery when most servers are lost for good. This server becomes the only member of
//! etcd, with the data on its disk or with a snapshot, by k3s's own `--cluster-reset`. If the others still have a quorum,
//! that creates a second cluster, so it first looks for one for two minutes.
//!
//! A file marks the recovery from its first step to its last. While it is there, the gate refuses k3s, and the same
//! command begins again from the copy of the database that it made first. So it may be killed at any point.

/// Refuses a file that is no complete etcd snapshot.
mod snapshot_check;
/// Looks for a quorum before anything is changed.
mod watch;

use super::archive::{archive_copy, delete_surplus, free_name, restore_copy, size};
use super::config::Datastore;
use super::local::LocalState;
use super::record::{DB, DatastoreFiles, GateState, RECOVERY, read_datastore};
use super::{reset, write_member};
use crate::clock::uptime_ms;
use crate::console::{ask_yes_or_no, prompt};
use crate::node::k3s::snapshot_file::{self, SNAPSHOT};
use crate::node::k3s::units::{self, unit};
use crate::node::k3s::{hold, unpacked};
use crate::node::probe::{Prober, others};
use crate::state::Root;
use crate::tasks::block_on;
use anyhow::{Context, anyhow, bail, ensure};
use muster_identity::etcd_id::restored_cluster_id;
use muster_protocol::etcd::{GateRecord, OtherMember, OwnMember};
use muster_protocol::ids::{NodeName, Number, Role};
use muster_protocol::quorum::{has_joined, sees_quorum};
use muster_protocol::wire::{Growing, Wire};
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::signal::unix::{Signal, SignalKind, signal};
pub use watch::Patience;
use watch::{PATIENCE, RecoverySteps};

/// k3s refuses a second reset while this file is there. It is written before the reset, so it does not prove success.
const RESET_FLAG: &str = "/var/lib/rancher/k3s/server/db/reset-flag";

const INTERRUPTED: &str = "interrupted\nhint: run this command again";

/// The options of `muster-agent recover`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoverOptions {
    pub root: Root,
    /// Restore this snapshot instead of the data on the disk.
    pub snapshot: Option<PathBuf>,
    /// Return to the data on the disk, although an unfinished recovery has named a snapshot.
    pub own_data: bool,
    /// The cluster's name, as a confirmation.
    pub confirm: Option<String>,
    /// The operator confirms that no other server will start with its old disk.
    pub old_servers_off: bool,
}

/// A recovery that has begun.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Recovery {
    /// The directory in `server/` that gets the copy of the database. It is there only when the copy is complete.
    copy: String,
    #[serde(default)]
    snapshot: Option<PathBuf>,
}

impl Wire for Recovery {
    type Form = Growing;
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotRecoverable {
    #[error("this is a worker, which has no etcd database\nhint: run this command on a server")]
    Worker,
    #[error("this server has no etcd database\nhint: run this command on a server that still has its disk")]
    NoData,
    #[error(
        "this server had not finished joining, so its database may be incomplete\nhint: run this command on another server"
    )]
    NeverJoined,
    #[error(
        "the cluster has quorum, so there is nothing to recover; nothing was changed\nhint: on the provisioner, run muster cluster status"
    )]
    HasQuorum,
    #[error(
        "the other servers have quorum without this one; nothing was changed\nhint: on the provisioner, run muster node reinstall {0}"
    )]
    OthersHaveQuorum(NodeName),
}

/// Whether this server may become the only member.
pub fn may_recover(
    node: &NodeName,
    disk: &DatastoreFiles,
    saved: &GateState,
    own: Option<&OwnMember>,
    outside: &[OtherMember],
) -> Result<(), NotRecoverable> {
    if sees_quorum(own, &[]) {
        return Err(NotRecoverable::HasQuorum);
    }
    if sees_quorum(None, outside) {
        return Err(NotRecoverable::OthersHaveQuorum(node.clone()));
    }
    if !disk.data.wal || disk.wal_is_empty || disk.data.tombstone || disk.data.state_db {
        return Err(NotRecoverable::NoData);
    }
    match saved.record {
        GateRecord::Member { .. } => Ok(()),
        // An earlier recovery leaves a record like that until etcd is healthy. A join names the cluster that it is for.
        GateRecord::Joining { .. } if saved.expected.is_none() => Ok(()),
        // etcd promotes only a learner that has caught up.
        GateRecord::Joining { .. }
            if has_joined(&saved.record, own) && own.is_some_and(|own| own.identity == saved.expected) =>
        {
            Ok(())
        }
        GateRecord::Joining { .. } | GateRecord::Initialising { .. } => Err(NotRecoverable::NeverJoined),
        GateRecord::Fresh => Err(NotRecoverable::NoData),
    }
}

/// Whether a snapshot that is restored at this address may give etcd the IDs that old servers have. After a restore of the
/// whole cluster (`restored`), only the provisioner knows the earlier IDs.
fn may_repeat_ids(address: Ipv4Addr, cluster_id: Option<u64>, restored: Number) -> bool {
    restored != Number::default() || cluster_id.is_none_or(|id| id == restored_cluster_id(address))
}

/// The gate's record for a member whose new name and cluster are not known yet. The node service completes it when etcd
/// is healthy.
pub fn after_reset(saved: &GateState) -> GateState {
    let record = GateRecord::Joining { fence: saved.fence };
    GateState { record, expected: None, peers: Vec::new(), ..saved.clone() }
}

/// Watches for a quorum, asks, watches again, and does everything.
pub fn recover(options: &RecoverOptions) -> anyhow::Result<()> {
    recover_with(options, PATIENCE)
}

/// The same for tests of whole clusters, which cannot wait for minutes.
pub fn recover_with(options: &RecoverOptions, patience: Patience) -> anyhow::Result<()> {
    let root = &options.root;
    let local = LocalState::read_for_k3s(root).context("reading this node's files")?;
    ensure!(local.manifest.get().role == Role::Server, NotRecoverable::Worker);
    local.is_in_its_machine()?;
    let begun = root.load(RECOVERY)?;
    let plan = plan(options, begun.as_ref(), local.saved.fence)?;
    let (prober, started) = (Prober::new(root.clone())?, Instant::now());
    let mut attempt = Attempt { options, started, prober, local, begun, plan };
    block_on(async {
        // Most mistakes are found at once.
        attempt.look().await?;
        if let Some(given) = &options.confirm {
            check_name(given, attempt.cluster())?;
        }
        attempt.check_space()?;
        attempt.confirm_old_servers_are_off()?;
        eprintln!(
            "Checking for quorum for {0} s, and for another {0} s after you confirm. Nothing is changed until then; press Ctrl-C to abort.",
            patience.watch.as_secs()
        );
        watch::run(&mut attempt, patience).await
    })
}

/// What is to be done, if nothing is in the way.
fn plan(options: &RecoverOptions, begun: Option<&Recovery>, fence: Number) -> anyhow::Result<Recovery> {
    let snapshot = match &options.snapshot {
        Some(file) => {
            snapshot_check::check_snapshot(file).map_err(|why| anyhow!(
"cannot restore {}: {why}\nhint: nothing was changed; name a file from {DB}/snapshots, or use --own-data", file.display()))?;
            Some(file.canonicalize()?)
        }
        None if options.own_data => None,
        None => begun.and_then(|begun| begun.snapshot.clone()),
    };
    let copy = match begun {
        Some(begun) => begun.copy.clone(),
        None => free_name(&options.root, fence),
    };
    Ok(Recovery { copy, snapshot })
}

/// One run of the command.
struct Attempt<'a> {
    options: &'a RecoverOptions,
    started: Instant,
    /// Kept between looks with its connections, because a busy server may need seconds for a new one.
    prober: Prober,
    local: LocalState,
    /// An earlier run that has not ended.
    begun: Option<Recovery>,
    plan: Recovery,
}

impl Attempt<'_> {
    fn cluster(&self) -> &str {
        &self.local.manifest.get().cluster_name
    }

    /// Where the copy of the database is kept.
    fn kept(&self) -> PathBuf {
        self.options.root.path(DB).with_file_name(&self.plan.copy)
    }

    /// Asks only if the other servers could overwrite the restored snapshot.
    fn confirm_old_servers_are_off(&self) -> anyhow::Result<()> {
        let local = &self.local;
        let address = local.address()?;
        let is_single = local.manifest.get().k3s.servers.iter().all(|(_, other)| *other == address);
        if self.plan.snapshot.is_none() || is_single || self.options.old_servers_off {
            return Ok(());
        }
        // An earlier attempt removes the identity from the gate's record.
        let identity = local.saved.expected.or_else(|| {
            let kept = snapshot_file::load(&self.options.root.path(SNAPSHOT), local.trust.cluster).ok()??;
            Some(kept.snapshot.identity)
        });
        if !may_repeat_ids(address, identity.map(|identity| identity.cluster_id), local.restored) {
            return Ok(());
        }
        eprintln!(
            "This server may have restored a snapshot before, so etcd may get the same IDs again. Servers that start with their old disks could then overwrite the restored data."
        );
        ensure!(
            ask_yes_or_no("Are all other servers off, and will they stay off until their disks are erased?")?,
            "not confirmed; nothing was changed\nhint: power the other servers off; --old-servers-off confirms without a prompt"
        );
        Ok(())
    }

    fn check_space(&self) -> anyhow::Result<()> {
        let root = &self.options.root;
        let needed = if self.kept().exists() { 0 } else { 2 * size(&root.path(DB).join("etcd")) };
        ensure!(
            root.free_bytes().is_none_or(|free| free > needed),
            "a copy of the database needs {} MiB of free space in {}\nhint: delete old snapshots or copies there",
            needed >> 20,
            root.path(DB).with_file_name("").display()
        );
        Ok(())
    }
}

impl RecoverySteps for Attempt<'_> {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    async fn pause(&mut self, pause: Duration) {
        tokio::time::sleep(pause).await;
    }

    async fn look(&mut self) -> anyhow::Result<()> {
        let root = &self.options.root;
        // The node service may have changed its files since the last look.
        self.local = LocalState::read_for_k3s(root).context("reading this node's files")?;
        let begun: Option<Recovery> = root.load(RECOVERY)?;
        ensure!(
            begun == self.begun,
            "another `muster-agent recover` is running on this server\nhint: wait for it to finish"
        );
        let (manifest, saved) = (self.local.manifest.get(), &self.local.saved);
        let known =
            manifest.k3s.servers.iter().map(|(_, address)| *address).chain(saved.peers.iter().copied());
        let outside = self.prober.outside(uptime_ms(), others(known, &[], self.local.address()?));
        let (own, outside) = tokio::join!(self.prober.own(uptime_ms()), outside);
        match (
            &begun,
            may_recover(&manifest.node, &read_datastore(root), saved, own.member.as_ref(), &outside),
        ) {
            // The database may be half written, but there is a copy of it.
            (Some(_), Err(NotRecoverable::NoData)) | (_, Ok(())) => Ok(()),
            (Some(_), Err(NotRecoverable::HasQuorum)) => {
                bail!(
                    "k3s is still resetting its database from the previous run\nhint: try again in a minute"
                )
            }
            (_, Err(why)) => Err(why.into()),
        }
    }

    fn tell(&mut self, watched: Duration) {
        eprintln!("  no quorum after {} s", watched.as_secs());
    }

    fn ask(&mut self) -> anyhow::Result<()> {
        let data = match &self.plan.snapshot {
            Some(file) => format!("the snapshot {}", file.display()),
            None => "the data on its disk".into(),
        };
        eprintln!(
            "{node} will become the only server of cluster {cluster}, with {data}:\n  \
             1. stop k3s on this server (pods keep running)\n  \
             2. back up its database to {}\n  \
             3. remove the other servers from etcd\n  \
             4. restart k3s\n\
             Only do this if the other servers are permanently lost. Power them off first: they must be \
             reinstalled.\n\
             Any changes newer than this data will be lost.",
            self.kept().display(),
            node = self.local.manifest.get().node,
            cluster = self.cluster(),
        );
        match &self.options.confirm {
            Some(given) => check_name(given, self.cluster()),
            None => check_name(&prompt("Type the cluster's name to continue: ")?, self.cluster()),
        }
    }

    async fn carry_out(&mut self) -> anyhow::Result<()> {
        carry_out(&self.options.root, &self.local, &self.plan).await?;
        eprintln!(
            "k3s is starting. Now run on the provisioner: muster cluster recovered {0}\n\
             Then reinstall the other servers, one at a time: muster node reinstall NAME",
            self.local.manifest.get().node
        );
        Ok(())
    }
}

/// Each step can be repeated.
async fn carry_out(root: &Root, local: &LocalState, recovery: &Recovery) -> anyhow::Result<()> {
    let unit = unit(Role::Server);
    let is_copied = root.path(DB).with_file_name(&recovery.copy).exists();
    // Without this, Ctrl-C could end the process between the next two steps: k3s would run, but never start again.
    let mut interrupt = signal(SignalKind::interrupt()).context("installing the Ctrl-C handler")?;
    // From here on the gate refuses k3s.
    root.save(RECOVERY, recovery)?;
    let why = if is_copied { INTERRUPTED } else { "interrupted; nothing was changed" };
    let stop = async { units::stop(unit).await.context("stopping k3s") };
    // Only when k3s is down is the database at rest.
    let copied = match unless_interrupted(&mut interrupt, why, stop).await {
        Ok(()) if is_copied => restore_copy(root, &recovery.copy).map_err(Into::into),
        Ok(()) => archive_copy(root, &recovery.copy).map_err(Into::into),
        Err(why) => Err(why),
    };
    if let Err(error) = copied {
        if !is_copied {
            // Nothing has changed yet. The old cluster may go on when another server comes back.
            root.remove(RECOVERY)?;
            units::start(unit).await.context("restarting k3s")?;
        }
        return Err(error);
    }
    // The node service may see the new member while k3s resets it. So the record must allow a new name before that.
    after_reset(&GateState::load(root)?).save(root)?;
    write_member(root, local, Datastore::Resume(None))?;
    root.remove(RESET_FLAG)?;
    unpacked::set_aside_damaged(root);
    unless_interrupted(&mut interrupt, INTERRUPTED, reset(root, recovery)).await?;
    hold::release(root)?;
    root.remove(RECOVERY)?;
    let started = units::start(unit).await.context("starting k3s");
    delete_surplus(root);
    started
}

async fn unless_interrupted(
    interrupt: &mut Signal,
    why: &'static str,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    tokio::select! {
        // Ctrl-C also ends the programs that `work` waits for. That must not look like their own fault.
        biased;
        _ = interrupt.recv() => bail!(why),
        done = work => done,
    }
}

async fn reset(root: &Root, recovery: &Recovery) -> anyhow::Result<()> {
    let mut command = reset::command(root, recovery.snapshot.as_deref())?;
    let done = command.inherit_output().run().await.context("running k3s server --cluster-reset")?.status;
    if !done.success() {
        bail!(
            "`k3s server --cluster-reset` failed ({done}); see its output above\nhint: run this command again, or use --snapshot FILE to restore a snapshot from {}/snapshots; --own-data returns to the data that this server had",
            root.path(DB).display()
        );
    }
    Ok(())
}

fn check_name(given: &str, cluster: &str) -> anyhow::Result<()> {
    ensure!(
        given.trim() == cluster,
        "not confirmed; nothing was changed\nhint: pass the cluster's name with --confirm"
    );
    Ok(())
}

#[cfg(test)]
mod tests;
