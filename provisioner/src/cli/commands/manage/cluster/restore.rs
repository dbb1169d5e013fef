//! `muster cluster restore`: makes the cluster again from the snapshot that every node keeps. And `muster cluster
//! snapshots`, which lists these copies.

/// Avoids the etcd IDs of earlier restores.
mod first_server;
/// Looks for servers that the provisioner does not hear.
mod servers;
#[cfg(test)]
mod tests;

use crate::api::recovery::RestoreOrder;
use crate::api::routes;
use crate::cli::clients::credential::Credential;
use crate::cli::clients::lan::with_broadcasts;
use crate::cli::clients::provisioner::Client;
use crate::cli::clock::now_unix_ms;
use crate::cli::operations::pod_data::PodFacts;
use crate::cli::operations::snapshots::{fetch_newest, find_on_lan, keep_signed, local_copies};
use crate::cli::options::{Common, Output};
use crate::cli::terminal::confirm::{Confirm, confirm_by_name};
use crate::cli::terminal::consent::{Terms, confirm_current};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::cluster::{life, versions};
use crate::recovery::snapshot::{self, FoundSnapshot, Place};
use crate::recovery::snapshot_copies::{Copies, Fetched};
use crate::recovery::snapshot_watch::{NodeCopy, fault};
use crate::store::keys::{read_offline_key, read_trust};
use crate::store::state_dir::StateDir;
use anyhow::Context;
use clap::Args;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::keys::{Fingerprint, SecretKey};
use muster_protocol::roster::Roster;
use muster_protocol::snapshot::Snapshot;
use muster_protocol::status::SnapshotCopy;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

/// How long a provisioner must have listened before it believes that the servers are lost.
pub(super) const SILENCE: Duration = Duration::from_millis(life::SILENCE_MS);

#[derive(Debug, Args)]
pub(crate) struct ClusterRestoreArgs {
    /// The recovery key that `muster init` generated
    #[arg(long, value_name = "FILE")]
    recovery_key: PathBuf,
    /// The server that starts from the snapshot [default: the first by name that no earlier restore has used]
    #[arg(long, value_name = "NAME")]
    first: Option<NodeName>,
    /// Confirm that no server will start with its old disk; needed only if etcd's IDs may repeat
    #[arg(long)]
    old_servers_off: bool,
    /// Use this copy of a node's /var/lib/muster/snapshot instead of the nodes' newest
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Also query the node at this address; for networks that drop broadcasts
    #[arg(long, value_name = "ADDRESS", conflicts_with = "from")]
    node: Vec<Ipv4Addr>,
    /// Also accept a snapshot signed by this key of a former server
    #[arg(long, value_name = "FINGERPRINT")]
    signed_by: Option<Fingerprint>,
    #[command(flatten)]
    confirm: Confirm,
}

pub(crate) fn run(common: &Common, args: &ClusterRestoreArgs) -> Result<(), Failure> {
    let (state, mut client) = (StateDir::new(&common.state), Client::new(common)?);
    let (trust, recovery) = (client.credential().trust.clone(), read_offline_key(&args.recovery_key)?);
    if trust.recovery != recovery.public() {
        return Err(Code::Denied.because("this is not the recovery key of this cluster\nhint: --recovery-key names the file recovery.key that `muster init` generated"));
    }
    if !read_trust(&state.trust()).is_ok_and(|own| own == trust) {
        return Err(Code::Usage.because(format!(
            "`{}` is not the state directory of this cluster\nhint: run this as root on the provisioner",
            state.path().display()
        )));
    }
    client.warm_up = SILENCE;
    // Each look needs the present time, or a new snapshot would seem to be from the future.
    let gather = || plan_restore(&mut client, &local_copies(&state, trust.cluster), &recovery, args);
    let PlannedRestore { order, fetched, .. } = confirm_current(gather, |plan, terms| {
        terms.print();
        if plan.may_repeat_ids {
            first_server::confirm_old_servers_are_off(&plan.order.first, args.old_servers_off)?;
        }
        confirm_by_name(&trust.cluster_name, &args.confirm)
    })?;
    client.call(routes::RESTORE, &order)?;
    let copies = local_copies(&state, trust.cluster);
    copies
        .save(&fetched)
        .context("the restore is ordered, but its snapshot cannot be saved\nhint: repeat this command")?;
    note_newer(&copies, &fetched);
    print::note("next: power on the servers; `muster status --watch` shows the progress");
    Ok(())
}

struct PlannedRestore {
    order: RestoreOrder,
    fetched: Fetched,
    may_repeat_ids: bool,
}

/// Fetches the newest snapshot, and makes sure that no server answers. It prints what it finds.
fn plan_restore(
    client: &mut Client,
    copies: &Copies,
    recovery: &SecretKey,
    args: &ClusterRestoreArgs,
) -> Result<(PlannedRestore, Terms), Failure> {
    let roster = client.roster()?;
    let servers = || roster.nodes.iter().filter(|node| node.role == Role::Server);
    let ids = client.get(routes::ETCD_IDS)?;
    let snapshots = all_snapshots(copies, &roster, args)?;
    let named = servers().filter(|node| args.first.as_ref().is_none_or(|first| node.name == *first));
    let first = named.min_by_key(|node| (first_server::is_used(&node.name, &ids, &snapshots), &node.name));
    let Some(first) = first else {
        return Err(Code::NotFound.because("no such server is admitted\nhint: muster status lists the servers; muster node approve admits one"));
    };

    let signers: Vec<_> = servers().map(|node| node.key.fingerprint()).chain(args.signed_by).collect();
    let found = match &args.from {
        Some(file) => {
            let found = FoundSnapshot::in_file(file, copies.cluster);
            let hint = "hint: copy /var/lib/muster/snapshot from a node again, or omit --from to ask the running nodes";
            let found = found.map_err(|why| {
                Code::Failed.because(format!("`{}` cannot be used: {why:#}\n{hint}", file.display()))
            })?;
            keep_signed(vec![found], &signers)
        }
        None => {
            let found = find_on_lan(copies, &addresses(&roster, &args.node), &signers)?;
            if let Some(warning) = without_a_copy(&roster, &found) {
                print::note(&warning);
            }
            found
        }
    };
    let Some(fetched) = fetch_newest(copies, found) else {
        return Err(Code::NotFound.because("there is no snapshot that can be used, and nothing was changed\nhint: power on a node; --node ADDRESS queries one node; --from FILE reads /var/lib/muster/snapshot from a node's disk"));
    };
    is_the_newest(&fetched, args)?;
    note_newer(copies, &fetched);
    let from = snapshot::for_server(&fetched.path, copies.cluster, recovery, &first.key);
    let from = from.context("the snapshot cannot be opened")?;
    let status = client.get(routes::STATUS)?;
    servers::check(status.machines)?;
    let mut terms = Terms::default();
    if let Some(warning) = other_k3s(&fetched.found.snapshot.k3s, &status.cluster.k3s) {
        terms.state(&warning);
    }
    terms.state(&format!(
        "the cluster will be restored from this snapshot, and everything written since will be lost:
  1. servers with an empty disk are installed; those with old data move it aside
  2. {} (key {}) starts from the snapshot
  3. the other servers join, and the workers restart their k3s",
        first.name,
        first.key.fingerprint()
    ));
    let nodes = Vec::from_iter(roster.nodes.iter().map(|node| node.name.clone()));
    terms.explain(&PodFacts::gather(client, &nodes)?.describe_restore());
    let may_repeat_ids = first_server::may_repeat_ids(&first.name, &ids, &snapshots);
    terms.pin_with_note(fetched.found.snapshot.digest, "The snapshot is another one now.");
    terms.pin_with_note(ids.last_restore, "Another restore was ordered meanwhile.");
    terms.pin(may_repeat_ids);
    let order = RestoreOrder { first: first.name.clone(), k3s: fetched.found.snapshot.k3s.clone(), from };
    Ok((PlannedRestore { order, fetched, may_repeat_ids }, terms))
}

/// Describes every snapshot within reach, whoever has signed it: the roster may lack a former server, and a forged one can
/// only change the first server or cause a question.
fn all_snapshots(
    copies: &Copies,
    roster: &Roster,
    args: &ClusterRestoreArgs,
) -> anyhow::Result<Vec<Snapshot>> {
    let nodes = with_broadcasts(&addresses(roster, &args.node));
    let mut found = snapshot::ask(&nodes, copies.cluster).context("cannot query the nodes")?;
    found.extend(copies.saved());
    found.extend(copies.others());
    found.extend(args.from.as_ref().and_then(|file| FoundSnapshot::in_file(file, copies.cluster).ok()));
    Ok(found.into_iter().map(|found| found.snapshot).collect())
}

/// Names the nodes that offered no usable snapshot.
fn without_a_copy(roster: &Roster, found: &[FoundSnapshot]) -> Option<String> {
    let has_one = |at: Ipv4Addr| found.iter().any(|found| found.place == Place::Node(at.into()));
    let nodes = roster.nodes.iter().filter(|node| !node.address.is_some_and(has_one));
    let mut names: Vec<&str> = nodes.map(|node| node.name.as_str()).collect();
    names.sort_unstable();
    (!names.is_empty()).then(|| {
        format!(
            "no snapshot from {}: a node that is off or does not answer may have a newer one",
            names.join(", ")
        )
    })
}

/// Only an operator who names an older snapshot gets it in place of a newer one.
fn is_the_newest(fetched: &Fetched, args: &ClusterRestoreArgs) -> Result<(), Failure> {
    let Some(missed) = &fetched.missed else { return Ok(()) };
    Err(Code::Failed.because(format!(
        "the newer snapshot of {} (UTC) could not be read, so no restore was ordered\nhint: try again; to use the older one: muster cluster restore --recovery-key {} --from {} --signed-by {}",
        print::date(missed.taken_at.saturating_mul(1000)),
        args.recovery_key.display(),
        fetched.path.display(),
        fetched.found.signer(),
    )))
}

fn other_k3s(has: &str, wanted: &str) -> Option<String> {
    versions::gap(has, wanted)?;
    Some(format!(
        "k3s {wanted} of cluster.toml cannot start from this snapshot, so the servers get k3s {has}; the workers keep theirs, and may not work until the versions match\nhint: after this command, run muster fetch --k3s {has}; when the servers are ready, muster status names the next version to apply"
    ))
}

fn note_newer(copies: &Copies, fetched: &Fetched) {
    let kept = copies.saved().into_iter().chain(copies.others());
    for newer in kept.filter(|kept| kept.snapshot.taken_at > fetched.found.snapshot.taken_at) {
        let taken = print::date(newer.snapshot.taken_at.saturating_mul(1000));
        print::note(&format!(
            "the newer snapshot of {taken} (UTC) is not used; it is kept as {}",
            newer.place
        ));
    }
}

fn addresses(roster: &Roster, named: &[Ipv4Addr]) -> Vec<Ipv4Addr> {
    roster.nodes.iter().filter_map(|node| node.address).chain(named.iter().copied()).collect()
}

/// Works without the provisioner. Exits with 6 if the copies are missing or old.
pub(crate) fn list(common: &Common, output: Output) -> Result<(), Failure> {
    let credential = Credential::load(common)?;
    let (mut roster, now) = (credential.known_roster()?, now_unix_ms());
    roster.nodes.sort_by_cached_key(|node| print::name_order(node.name.as_str()));
    let found = snapshot::ask(&with_broadcasts(&addresses(&roster, &[])), credential.trust.cluster);
    let found = found.context("cannot query the nodes")?;
    let (mut rows, mut objects, mut copies) = (Vec::new(), Vec::new(), Vec::new());
    for node in &roster.nodes {
        let place = node.address.map(|address| Place::Node(address.into()));
        let its = found.iter().find(|found| Some(&found.place) == place.as_ref());
        let copy = SnapshotCopy { taken_at: its.map(|its| its.snapshot.taken_at), failure: None };
        copies.push(NodeCopy { node: &node.name, role: node.role, copy: Some(copy) });
        let snapshot = its.map(|its| &its.snapshot);
        let taken = snapshot.map(|it| it.taken_at.saturating_mul(1000));
        let (by, bytes) = (snapshot.map(|it| it.server.to_string()), snapshot.map(|it| it.bytes));
        let cells = [taken.map(|taken| print::ago(now, taken)), by.clone(), bytes.map(print::bytes)];
        let [age, server, size] = cells.map(print::or_dash);
        rows.push([node.name.to_string(), age, server, size]);
        objects.push(serde_json::json!({
            "node": node.name.as_str(),
            "taken_unix_ms": taken,
            "taken_by": by,
            "bytes": bytes,
        }));
    }
    match output {
        Output::Json => print::json(&objects)?,
        Output::Table => print::out(&print::table(&["NODE", "TAKEN", "BY", "SIZE"], &rows))?,
    }
    let Some(fault) = fault(&copies, now / 1000) else { return Ok(()) };
    if roster.nodes.iter().all(|node| node.role != Role::Server) {
        return Err(Code::Findings.because(
            "no server is admitted, so no snapshots are taken\nhint: muster status shows what the cluster is waiting for",
        ));
    }
    Err(Code::Findings.because(Hinted::of_line(&fault).two_lines()))
}
