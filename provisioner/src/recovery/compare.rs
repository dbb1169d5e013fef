//! Compares a node's report with the store. Pure.
//!
//! A node's own word establishes no key, name, role or address. That needs `cluster.toml`, or etcd's member list.

use super::later_installs::LaterIdentity;
use crate::cluster::phases::Work;
use crate::cluster::record::{Cluster, Record};
use crate::cluster::versions::{may_follow, wanted};
use crate::config::checked::{Config, MachineConfig};
use crate::config::identity::{IdentityChange, NodeIdentity};
use crate::store::resync::Standing;
use crate::store::rows::MachineRow;
use muster_protocol::capability::Capability;
use muster_protocol::etcd::EtcdMember;
use muster_protocol::ids::{NodeName, Number, Role};
use muster_protocol::manifest::{Manifest, Versions};
use muster_protocol::sync::SyncRequest;

/// What the provisioner knows about the node whose key has sent a report.
pub struct Known<'a> {
    pub config: &'a Config,
    pub record: &'a Record,
    pub machine: &'a MachineConfig,
    pub row: &'a MachineRow,
    pub standing: Option<Standing>,
    /// The manifest that the node has shown, with a valid signature.
    pub manifest: Option<&'a Manifest>,
    /// etcd's members, as servers list them now.
    pub members: Vec<&'a EtcdMember>,
    /// The store lacks the order of the reported install, and has no newer one.
    pub lacks_install: bool,
    /// The store knows of an earlier install under this name.
    pub has_earlier_install: bool,
    /// No operator can have seen a report of it since the provisioner started.
    pub is_first_word: bool,
    /// Kubernetes has a Node under the name that it reports.
    pub has_own_node: bool,
    /// The files of the k3s that it reports were fetched.
    pub has_k3s_files: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Comparison {
    /// The report contradicts nothing. An unheard node stays so until it has shown its manifest.
    Confirmed,
    /// The store must change, and is then compared again.
    Corrected(Correction),
    /// It runs as another node, and only the operator can say whether it should.
    Conflict(LaterIdentity),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Correction {
    /// Its reinstall was confirmed without knowledge of this install.
    EndReinstall,
    /// It already has the identity that `cluster.toml` holds ready for it.
    Identity(IdentityChange),
    /// It is declared as a worker, but votes in etcd until its reinstall.
    StaysServer(IdentityChange),
    /// This install is from before a change of its name or role.
    FormerInstall {
        name: NodeName,
        install: Number,
    },
    Versions(Versions),
    /// The store takes over what its manifest says, and it gets this standing.
    Heard(Option<Standing>),
}

pub fn compare(known: &Known<'_>, report: &SyncRequest) -> Comparison {
    let other = find_other_identity(known, report);
    // Such a reinstall would delete the Node of another name.
    let is_renamed = known.has_own_node && other.as_ref().is_some_and(|it| it.name != known.machine.name);
    if known.lacks_install
        && (known.is_first_word || is_renamed)
        && would_reinstall(known.record, &known.machine.name, report.installed)
    {
        return Comparison::Corrected(Correction::EndReinstall);
    }
    other.and_then(|other| compare_identity(known, report, other)).unwrap_or_else(|| {
        let correction = compare_versions(known, report).or_else(|| compare_manifest(known, report));
        correction.map_or(Comparison::Confirmed, Comparison::Corrected)
    })
}

/// Whether this node's change would overwrite this install.
pub fn would_reinstall(record: &Record, node: &NodeName, install: Option<Number>) -> bool {
    record
        .change_of(node)
        .is_some_and(|it| matches!(it.work, Work::Replace { .. }) && install < Some(it.fence))
}

fn find_other_identity(
    Known { record, machine, .. }: &Known<'_>,
    report: &SyncRequest,
) -> Option<LaterIdentity> {
    let (name, role) = report.status.node.clone().zip(report.status.role)?;
    // A restore of the cluster may give the servers new addresses without an install.
    let is_fixed = role == Role::Server
        && matches!(record.cluster, Cluster::Up { .. })
        && record.awaits(&machine.name).is_none();
    Some(LaterIdentity { name, role, address: report.status.address.filter(|_| is_fixed) })
        .filter(|identity| !identity.is(&machine.identity()))
}

/// `None` if the store explains the difference already.
fn compare_identity(known: &Known<'_>, report: &SyncRequest, own: LaterIdentity) -> Option<Comparison> {
    let Known { config, record, machine, row, .. } = known;
    let (name, held) = (&machine.name, config.held_identity(&machine.name));
    let is_member = |name: &NodeName| {
        known
            .members
            .iter()
            .any(|it| it.node() == Some(name.as_str()) && it.peer.is_some() && it.peer == machine.ip())
    };
    let has_only_moved = own.name == *name && own.role == machine.role;
    let is_later = !record.is_replacing(name, report.installed)
        && (known.lacks_install
            || has_only_moved && has_newer_manifest(known, report) && !record.lost.contains(name));
    // A worker that has become a server since the backup is declared as one instead.
    let is_demoted =
        (machine.role, own.role) == (Role::Worker, Role::Server) && !(is_later && known.has_earlier_install);
    if is_demoted && is_member(name) && held.is_none() && record.change_of(name).is_none() {
        let from = NodeIdentity { role: Role::Server, ..machine.identity() };
        return Some(Comparison::Corrected(Correction::StaysServer(IdentityChange {
            from,
            to: machine.identity(),
        })));
    }
    if !is_later {
        let is_news = !has_only_moved && row.former_name(report.installed) != Some(&own.name);
        let install = report.installed.filter(|_| is_news)?;
        return Some(Comparison::Corrected(Correction::FormerInstall { name: own.name, install }));
    }
    let is_name_proven = config.machine(&own.name).is_none()
        && config.held_identity(&own.name).is_none()
        && is_member(&own.name);
    Some(match held.and_then(|change| own.find_made_part(change, is_name_proven)) {
        Some(made) => Comparison::Corrected(Correction::Identity(made)),
        None => Comparison::Conflict(own),
    })
}

fn has_newer_manifest(known: &Known<'_>, report: &SyncRequest) -> bool {
    known.standing.is_some_and(|standing| match standing {
        Standing::Unheard(baseline) => report.status.manifest > Some(baseline.number),
        Standing::KeepsManifest { .. } | Standing::AwaitsTrial => report.status.manifest.is_some(),
    })
}

/// A manifest may name the versions of an upgrade that has not switched, so the running ones count.
fn compare_versions(known: &Known<'_>, report: &SyncRequest) -> Option<Correction> {
    let Known { config, record, machine, row, manifest, .. } = known;
    let is_decided = record.upgrade_of(&machine.name).is_some() || record.awaits(&machine.name).is_some();
    if is_decided || known.standing.is_none() && row.versions.is_some() {
        return None;
    }
    let k3s = &report.status.evidence.k3s.as_ref()?.version;
    let mut versions = row.versions.clone().unwrap_or_else(|| wanted(config, machine));
    // An invented version must not block the next `muster apply`.
    let is_plausible = match manifest {
        Some(signed) if signed.k3s.any_version => false,
        Some(signed) => signed.k3s.version == *k3s || may_follow(k3s, &signed.k3s.version).is_ok(),
        None => known.has_k3s_files || row.versions.is_none() && may_follow(k3s, &config.k3s.version).is_ok(),
    };
    if is_plausible {
        versions.k3s.clone_from(k3s);
    }
    if let Some(signed) = manifest.map(Manifest::versions)
        && signed.kata.as_ref() == report.status.evidence.kata.as_ref().map(|kata| &kata.version)
    {
        versions.kata = signed.kata;
    }
    (versions.k3s == *k3s && row.versions.as_ref() != Some(&versions))
        .then_some(Correction::Versions(versions))
}

fn compare_manifest(known: &Known<'_>, report: &SyncRequest) -> Option<Correction> {
    let standing = known.standing?;
    if report.status.manifest.is_none() {
        return Some(Correction::Heard(None));
    }
    let Standing::Unheard(baseline) = standing else { return None };
    if report.manifest.is_none() && report.status.supports(Capability::ShowManifest) {
        return None;
    }
    let keeps = Standing::KeepsManifest { is_shown: known.manifest.is_some() };
    let next = if baseline.is_released { keeps.released() } else { Some(keeps) };
    // A key that has not reached it may have been revoked since.
    let lacks_key = known
        .manifest
        .is_some_and(|it| known.config.authorized_keys.iter().any(|key| !it.authorized_keys.contains(key)));
    Some(Correction::Heard(next.filter(|_| lacks_key || has_newer_manifest(known, report))))
}
