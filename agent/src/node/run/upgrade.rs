//! Changes this node to the versions of k3s and Kata that its manifest names. Their files are on the disk already.

use crate::node::artifacts::versions::{Version, VersionError};
use crate::node::k3s::gate::LocalState;
use crate::node::k3s::{files, units, unpacked};
use crate::node::kata;
use crate::node::run::commands::CommandContext;
use crate::node::run::prepare::PrepareError;
use crate::node::run::problems::chain;
use crate::state::{Root, StateError};
use muster_protocol::etcd::OwnMember;
use muster_protocol::manifest::Versions;
use std::time::Duration;

/// Another server may be down for a moment, for example because it restarts, too.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub(super) enum UpgradeError {
    #[error("the manifest on this node names k3s {}, not {}", has.k3s, wanted.k3s)]
    OtherVersions { has: Versions, wanted: Versions },
    #[error("cannot read this node's files")]
    State(#[from] StateError),
    #[error(transparent)]
    Prepare(#[from] PrepareError),
    #[error("cannot delete old versions")]
    Old(#[from] VersionError),
}

/// Verifies all files, and makes the new versions current. k3s's next start uses them; the old ones stay on the disk.
fn switch(root: &Root, to: &Versions) -> Result<(), UpgradeError> {
    let local = LocalState::read(root)?;
    let manifest = local.manifest.get();
    if manifest.versions() != *to {
        return Err(UpgradeError::OtherVersions { has: manifest.versions(), wanted: to.clone() });
    }
    let before = [kata::BASE, files::BASE].map(|base| Version::current(&root.path(base)));
    if let Some(wanted) = &manifest.kata {
        kata::install(root, wanted, &manifest.k3s.version, None, true).map_err(PrepareError::from)?;
    }
    files::place(root, &manifest.k3s, None, true).map_err(PrepareError::from)?;
    let now = [to.kata.as_ref(), Some(&to.k3s)];
    for ((base, before), now) in [kata::BASE, files::BASE].into_iter().zip(before).zip(now) {
        if let (Some(before), Some(now)) = (before, now)
            && before != *now
        {
            Version::new(root.path(base), now)?.remove_older(&before)?;
        }
    }
    if let Err(error) = unpacked::remove_old(root) {
        tracing::warn!(%error, "cannot delete what old versions of k3s have unpacked; they only take space");
    }
    Ok(())
}

/// Whether etcd has a quorum while this member restarts. A single server was allowed to be down, and one that is broken may
/// wait for a better version.
fn can_restart(own: &OwnMember) -> bool {
    let members = own.members.as_deref().unwrap_or_default();
    let voters: Vec<u64> = members.iter().filter(|member| !member.learner).map(|member| member.id).collect();
    let others = voters.iter().filter(|id| own.connected.contains(id)).count();
    own.learner || !own.healthy || voters == [own.member_id] || others > voters.len() / 2
}

pub(super) async fn run(context: &CommandContext, to: &Versions) -> Result<String, String> {
    run_within(context, to, PATIENCE).await
}

async fn run_within(context: &CommandContext, to: &Versions, patience: Duration) -> Result<String, String> {
    let (root, wanted) = (context.root.clone(), to.clone());
    let switched = tokio::task::spawn_blocking(move || switch(&root, &wanted)).await;
    match switched {
        Err(_) => return Err("switching versions failed: this is a fault of the agent".into()),
        Ok(Err(error)) => return Err(chain(&error).join(": ")),
        Ok(Ok(())) => {}
    }
    // Verifying takes minutes, and much can happen to the other servers in that time.
    let mut own = context.own.clone();
    let can_restart = own.wait_for(|own| own.as_ref().is_none_or(can_restart));
    if !matches!(tokio::time::timeout(patience, can_restart).await, Ok(Ok(_))) {
        return Err("k3s does not restart now, because etcd would have no quorum without this server".into());
    }
    units::restart(context.unit).await.map_err(|error| error.to_string())?;
    Ok(format!("k3s {} starts", to.k3s))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::artifacts::download::Fetcher;
    use crate::node::artifacts::download::tests::MemoryArtifacts;
    use crate::state::MANIFEST;
    use crate::testing::{Cluster, node};
    use muster_protocol::etcd::EtcdMember;
    use muster_protocol::ids::Digest;
    use muster_protocol::manifest::Manifest;
    use tokio::sync::watch;

    #[tokio::test]
    async fn a_server_that_fails_while_files_are_verified_stops_the_restart() {
        let cluster = Cluster::new();
        let root = node(&cluster, 1);
        let manifest = Manifest { kata: None, ..cluster.manifest(1) };
        root.save(MANIFEST, &cluster.sign(&manifest)).unwrap();
        let mut artifacts = MemoryArtifacts::new(vec![b"k3s binary".to_vec()]);
        let mut source = Fetcher { source: &mut artifacts, progress: &mut |_, _| {} };
        files::place(&root, &manifest.k3s, Some(&mut source), true).unwrap();
        let member = |id| EtcdMember { id, name: None, peer: None, learner: false };
        let own = |voters: u64, connected: &[u64]| OwnMember {
            identity: None,
            member_id: 1,
            learner: false,
            leader: Some(1),
            healthy: true,
            ready: true,
            members: Ok((1..=voters).map(member).collect()),
            connected: connected.to_vec(),
        };
        let context = CommandContext {
            root: (*root).clone(),
            unit: "no-such.service",
            cluster: cluster.trust.cluster,
            slot: None,
            own: watch::channel(Some(own(3, &[2]))).1,
        };
        let refused = run_within(&context, &manifest.versions(), Duration::ZERO).await.unwrap_err();
        assert!(refused.contains("no quorum without this server"), "{refused}");
        for (voters, connected, may) in [
            (3, &[2, 3][..], true),
            (3, &[], false),
            (1, &[], true),
            (5, &[2, 3, 4], true),
            (5, &[2, 3], false),
        ] {
            assert_eq!(can_restart(&own(voters, connected)), may, "{voters} {connected:?}");
        }
    }

    fn current(root: &Root) -> Option<String> {
        Version::current(&root.path(files::BASE))
    }

    #[test]
    fn only_complete_versions_of_the_manifest_are_switched_to() {
        let cluster = Cluster::new();
        let root = node(&cluster, 4);
        let mut old = Manifest { kata: None, ..cluster.manifest(4) };
        let mut artifacts = MemoryArtifacts::new(vec![b"k3s binary".to_vec(), b"newer k3s!".to_vec()]);
        let mut place = |manifest: &Manifest, may_replace| {
            let mut source = Fetcher { source: &mut artifacts, progress: &mut |_, _| {} };
            files::place(&root, &manifest.k3s, Some(&mut source), may_replace).unwrap();
        };
        place(&old, true);
        let before = current(&root);
        old.number = Cluster::number(11);
        let mut new = old.clone();
        new.k3s.version = "v1.37.0+k3s1".into();
        new.k3s.files[0].digest = Digest::of(b"newer k3s!");

        root.save(MANIFEST, &cluster.sign(&old)).unwrap();
        assert!(matches!(switch(&root, &new.versions()), Err(UpgradeError::OtherVersions { .. })));
        root.save(MANIFEST, &cluster.sign(&new)).unwrap();
        assert!(
            matches!(switch(&root, &new.versions()), Err(UpgradeError::Prepare(_))),
            "not downloaded yet"
        );
        assert_eq!(current(&root), before);
        place(&new, false);
        assert_eq!(current(&root), before, "it lies beside the old one");
        switch(&root, &new.versions()).unwrap();
        assert_eq!(current(&root).as_deref(), Some("v1.37.0+k3s1"));
        switch(&root, &new.versions()).unwrap();
        assert!(root.exists("/var/lib/muster/k3s/v1.36.3+k3s1/k3s"), "the old one stays");
    }
}
