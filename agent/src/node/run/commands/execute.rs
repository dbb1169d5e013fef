//! Carries out the commands of the provisioner, mostly through `k3s`.

use crate::node::k3s::files::K3S;
use crate::node::k3s::program::call;
use crate::node::k3s::snapshot_room::check_room;
use crate::node::k3s::{hold, units};
use crate::node::run::commands::clearance::{QUORUM_TIMEOUT, find_immediate_stop, wait_for_clearance};
use crate::node::run::commands::{addon, defragment, drain, os_update, removal, shutdown, upgrade, withdraw};
use crate::state::{BootedSlot, Root};
use crate::update::systems::Systems;
use anyhow::{Context, Error, bail, ensure};
use muster_protocol::compat::UNKNOWN_ADDON;
use muster_protocol::etcd::NodeSeen;
use muster_protocol::grant::Action;
use muster_protocol::ids::ClusterId;
use muster_protocol::quorum::stop::QuorumView;
use std::net::SocketAddr;
use std::path::Path;
use tokio::sync::watch;

/// The only add-ons that may be applied.
/// The owner's own files arrive as jobs: see `workloads`.
const ADDONS: [(&str, &str); 4] = [
    ("runtimeclass-kata-alias", include_str!("../../../../../images/addons/runtimeclass-kata-alias.yaml")),
    ("runtimeclass-kata", include_str!("../../../../../images/addons/runtimeclass-kata.yaml")),
    ("dns-replicas", include_str!("../../../../../images/addons/dns-replicas.yaml")),
    ("nvidia-device-plugin", include_str!("../../../../../images/addons/nvidia-device-plugin.yaml")),
];

/// What commands need to know about this node.
#[derive(Debug, Clone)]
pub(super) struct CommandContext {
    pub root: Root,
    /// k3s's unit.
    pub unit: &'static str,
    pub cluster: ClusterId,
    /// The slot that this machine booted from.
    pub slot: Option<BootedSlot>,
    /// What this node sees of etcd now.
    pub quorum: watch::Receiver<QuorumView>,
    /// `None` if Muster has not installed this machine.
    pub systems: Option<Systems>,
    /// The provisioner's port for downloads.
    pub artifacts: Option<SocketAddr>,
    /// Where a drain says what it waits for.
    pub waits_for: watch::Sender<Option<String>>,
}

/// Runs an action. `nodes` are the current Nodes in Kubernetes.
pub(super) async fn run(
    context: &CommandContext,
    action: &Action,
    nodes: &[NodeSeen],
) -> anyhow::Result<String> {
    let CommandContext { root, unit, cluster, slot, quorum, systems, artifacts, waits_for } = context;
    let k3s = &root.path(K3S);
    if let Some(purpose) = find_immediate_stop(action) {
        wait_for_clearance(quorum.clone(), purpose, QUORUM_TIMEOUT).await?;
    }
    match action {
        Action::Unknown => bail!("this command needs a newer agent"),
        Action::Drain { node, force, skips_stuck_pods } => {
            drain::run(root, node, *force, *skips_stuck_pods, waits_for).await
        }
        Action::Uncordon { node } => call(k3s, &["kubectl", "uncordon", node.as_str()], None, 30).await,
        Action::DeleteNode { node } => removal::delete_node(root, node).await,
        Action::MoveLeader { to } => removal::move_leader(root, *to).await,
        Action::RemoveMember { id, name, peer } => {
            removal::remove_member(root, *id, name.as_deref(), *peer).await
        }
        Action::Defragment => defragment::run(root).await,
        Action::StopK3s => removal::stop_with_pods(root, units::stop(unit)).await,
        // The node service starts k3s in its next round.
        Action::StartK3s => hold::release(root).map(|()| "k3s may start".into()).map_err(Error::msg),
        Action::Reboot { reinstall } => {
            os_update::record_restart(root, systems.as_ref());
            if !reinstall && let Err(why) = withdraw::withdraw_from_services(root, unit).await {
                tracing::warn!("cannot take the pods out of their Services before rebooting: {why:#}");
            }
            // systemd would end all pods at once. A failure must not prevent the restart.
            if !reinstall && let Err(why) = shutdown::end_volume_users(root, true, units::stop(unit)).await {
                tracing::warn!("cannot stop the pods that use volumes before rebooting: {why:#}");
            }
            removal::reboot(root, *cluster, slot.clone(), *reinstall).await
        }
        Action::SwitchVersions { to } => upgrade::run(root, unit, quorum.clone(), to, QUORUM_TIMEOUT).await,
        Action::WriteSystem { to, uki_bytes } => {
            os_update::write(systems.as_ref(), *artifacts, *to, *uki_bytes).await
        }
        Action::SwitchSystem { to, ready_within_s } => {
            os_update::switch(root, systems.as_ref(), quorum.clone(), *to, *ready_within_s).await
        }
        Action::EndVolumeUsers { local } => shutdown::end_volume_users(root, *local, units::stop(unit)).await,
        Action::ShutDown => shutdown::run(root, units::stop(unit)).await,
        Action::Leave => removal::leave(root).await,
        Action::Snapshot { name } => {
            let name = safe_word(name)?;
            // No reserve: the second copy's room stays free, and a server that is short of space must be replaceable.
            check_room(root, 0)?;
            let said = call(k3s, &["etcd-snapshot", "save", "--name", name], None, 120).await?;
            prune_snapshots(k3s).await;
            Ok(said)
        }
        Action::Apply { name, yaml } => {
            ensure!(
                ADDONS.contains(&(name, yaml)),
                "add-on {name} {UNKNOWN_ADDON}\nhint: the provisioner and the agent must be from the same release"
            );
            addon::apply(k3s, name, yaml).await.with_context(|| format!("add-on {name}"))
        }
        Action::Label { node, labels, taints, old_labels, old_taints } => {
            let seen = nodes.iter().find(|seen| seen.name == *node);
            let Some(seen) = seen else { bail!("Kubernetes has no Node {node}") };
            let mut said = String::new();
            for (verb, changes) in [
                ("label", label_changes(seen, labels, old_labels)),
                ("taint", taint_changes(seen, taints, old_taints)),
            ] {
                // kubectl would read it as an option.
                if let Some(bad) = changes.iter().find(|change| change.starts_with('-')) {
                    bail!("`{bad}` is not a valid {verb}");
                }
                if changes.is_empty() {
                    continue;
                }
                let mut arguments = vec!["kubectl", verb, "node", node.as_str(), "--overwrite"];
                arguments.extend(changes.iter().map(String::as_str));
                said.push_str(&call(k3s, &arguments, None, 30).await?);
            }
            Ok(said)
        }
    }
}

/// How the names of the provisioner's snapshots begin (`muster-1795526049`).
const SNAPSHOTS: &str = "muster-";
/// As many as k3s keeps of those that it takes by itself.
const KEEP: &str = "5";

/// Deletes old snapshots of Muster on this node. `save` switches k3s's own deleting off.
async fn prune_snapshots(k3s: &Path) {
    // k3s checks whether the number was given under this name of the option, not under `--snapshot-retention`.
    let prune = ["etcd-snapshot", "prune", "--name", SNAPSHOTS, "--etcd-snapshot-retention", KEEP];
    if let Err(why) = call(k3s, &prune, None, 60).await {
        // The new snapshot is there all the same. The next one tries again.
        tracing::warn!("cannot prune old snapshots: {why:#}");
    }
}

/// The labels that are missing or differ, and the old ones that are still there, with a `-` at the end. All others are
/// left alone, also one that somebody gave another value.
fn label_changes(seen: &NodeSeen, wanted: &[(String, String)], old: &[(String, String)]) -> Vec<String> {
    let is_there = |pair: &&(String, String)| seen.labels.contains(*pair);
    let set = wanted.iter().filter(|pair| !is_there(pair)).map(|(key, value)| format!("{key}={value}"));
    let is_wanted = |key: &str| wanted.iter().any(|(wanted, _)| wanted == key);
    let gone = old.iter().filter(is_there).filter(|(key, _)| !is_wanted(key));
    set.chain(gone.map(|(key, _)| format!("{key}-"))).collect()
}

/// The taints to set, and those to remove (with a `-` at the end): old ones, and those of which a declared one has
/// another effect. All others are left alone.
fn taint_changes(seen: &NodeSeen, wanted: &[String], old: &[String]) -> Vec<String> {
    let set = wanted.iter().filter(|taint| !seen.taints.contains(taint)).cloned();
    let key_and_effect = |taint: &str| {
        let (pair, effect) = taint.rsplit_once(':')?;
        Some((pair.split('=').next()?.to_owned(), effect.to_owned()))
    };
    let wanted_keys: Vec<_> = wanted.iter().filter_map(|taint| key_and_effect(taint)).collect();
    let declared = |key: &str| wanted_keys.iter().any(|(wanted, _)| wanted == key);
    let take = seen
        .taints
        .iter()
        .filter_map(|taint| Some((key_and_effect(taint)?, old.contains(taint))))
        // If only the value differs, setting the new one is enough.
        .filter(|(found, is_old)| (declared(&found.0) || *is_old) && !wanted_keys.contains(found))
        .map(|((key, effect), _)| format!("{key}:{effect}-"));
    set.chain(take).collect()
}

/// Checks that a word is safe as an argument: no leading dash, no path.
fn safe_word(word: &str) -> anyhow::Result<&str> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let is_safe = word.starts_with(|c: char| c.is_ascii_alphanumeric()) && word.chars().all(fits);
    ensure!(is_safe, "`{word}` is not a valid name");
    Ok(word)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::run::commands::log::result;
    use crate::testing::{Cluster, scratch, write_program};
    use muster_protocol::grant::CommandResult;
    use muster_protocol::ids::Role;

    /// The outcome as the provisioner gets it.
    async fn run(root: &Root, action: &Action, nodes: &[NodeSeen]) -> CommandResult {
        let cluster = ClusterId([9; 16]);
        let context = CommandContext {
            root: root.clone(),
            unit: "k3s.service",
            cluster,
            slot: None,
            quorum: watch::channel(QuorumView::unknown(Role::Server)).1,
            systems: None,
            artifacts: None,
            waits_for: watch::Sender::default(),
        };
        result(Cluster::number(1), super::run(&context, action, nodes).await)
    }

    fn seen() -> NodeSeen {
        NodeSeen {
            name: Cluster::name(1),
            ready: true,
            taints: vec![
                "a=1:NoSchedule".into(),
                "b:NoExecute".into(),
                "node.kubernetes.io/x:NoSchedule".into(),
            ],
            labels: vec![("k".into(), "v".into()), ("other".into(), "x".into())],
            kubelet_version: String::new(),
            runtime_handlers: vec![],
            cordoned: None,
            not_ready_reason: None,
            pressures: Vec::new(),
        }
    }

    #[test]
    fn only_what_differs_is_changed_and_kubernetes_own_taints_stay() {
        let seen = seen();
        let labels = [("k".into(), "v".into()), ("n".into(), "1".into())];
        assert_eq!(label_changes(&seen, &labels, &[]), ["n=1"]);
        let taints = ["a=2:NoSchedule".to_owned()];
        assert_eq!(taint_changes(&seen, &taints, &[]), ["a=2:NoSchedule"], "b is somebody else's");
        let moved = ["b:NoSchedule".to_owned()];
        assert_eq!(taint_changes(&seen, &moved, &[]), ["b:NoSchedule", "b:NoExecute-"]);
        assert!(taint_changes(&seen, &["a=1:NoSchedule".into(), "b:NoExecute".into()], &[]).is_empty());
    }

    #[test]
    fn what_is_no_longer_declared_is_removed_unless_somebody_changed_it() {
        let seen = seen();
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let old = [pair("k", "v"), pair("other", "y"), pair("gone", "1")];
        assert_eq!(label_changes(&seen, &[], &old), ["k-"]);
        assert_eq!(label_changes(&seen, &[pair("k", "w")], &old), ["k=w"], "it is declared again");
        let old = ["a=1:NoSchedule".to_owned(), "b=9:NoExecute".to_owned(), "c:NoExecute".to_owned()];
        assert_eq!(taint_changes(&seen, &[], &old), ["a:NoSchedule-"]);
        assert!(taint_changes(&seen, &["a=1:NoSchedule".into()], &old).is_empty());
    }

    #[tokio::test]
    async fn after_a_snapshot_old_ones_are_deleted_and_a_failure_of_that_does_no_harm() {
        let root = scratch();
        let script = "#!/bin/sh\necho \"$*\" >>\"$0.log\"\n[ \"$2\" = save ] && echo saved\n";
        write_program(&root, K3S, script.as_bytes());
        let snapshot = Action::Snapshot { name: "muster-17".into() };
        assert_eq!(run(&root, &snapshot, &[]).await.outcome, Ok("saved".into()));
        let log = root.read(&format!("{K3S}.log")).unwrap().unwrap();
        assert_eq!(
            String::from_utf8(log).unwrap(),
            "etcd-snapshot save --name muster-17\netcd-snapshot prune --name muster- --etcd-snapshot-retention 5\n"
        );
    }

    #[tokio::test]
    async fn a_snapshot_that_does_not_fit_is_not_begun() {
        let (root, database) = (scratch(), "/var/lib/rancher/k3s/server/db/etcd/member/snap/db");
        root.write(database, b"", 0o600).unwrap();
        std::fs::File::create(root.path(database)).unwrap().set_len(root.free_bytes().unwrap()).unwrap();
        let refused = run(&root, &Action::Snapshot { name: "muster-17".into() }, &[]).await.outcome;
        assert!(refused.is_err_and(|why| why.0.contains("MiB of free space")));
    }

    #[tokio::test]
    async fn output_input_and_failure_of_k3s_come_back() {
        let root = scratch();
        let script =
            "#!/bin/sh\ncase \"$1\" in kubectl) cat; echo \" $*\";; *) echo broken >&2; exit 1;; esac\n";
        write_program(&root, K3S, script.as_bytes());
        let [.., (name, yaml)] = ADDONS;
        let apply = Action::Apply { name: name.into(), yaml: yaml.into() };
        let said = run(&root, &apply, &[]).await.outcome.unwrap();
        assert!(said.starts_with(yaml.trim()) && said.contains("--server-side --force-conflicts"), "{said}");
        let role = "kind: ClusterRoleBinding".into();
        let refused = run(&root, &Action::Apply { name: name.into(), yaml: role }, &[]).await.outcome;
        assert!(refused.is_err_and(|why| why.0.contains("not built into this agent")));
        let option = ("--kubeconfig".to_owned(), "/tmp/x".to_owned());
        let label = |labels, taints| Action::Label {
            node: Cluster::name(1),
            labels,
            taints,
            old_labels: vec![],
            old_taints: vec![],
        };
        let refused = run(&root, &label(vec![option], vec![]), &[seen()]).await.outcome;
        assert_eq!(refused, Err("`--kubeconfig=/tmp/x` is not a valid label".into()));
        let refused = run(&root, &label(vec![], vec!["--all:NoExecute".into()]), &[seen()]).await.outcome;
        assert_eq!(refused, Err("`--all:NoExecute` is not a valid taint".into()));
        let failed = run(&root, &Action::Snapshot { name: "x".into() }, &[]).await.outcome;
        assert_eq!(failed, Err("k3s etcd-snapshot: broken".into()));
        let newer: Action = serde_json::from_str(r#"{"kind": "dance", "node": "mini-pc-1"}"#).unwrap();
        assert_eq!(run(&root, &newer, &[]).await.outcome, Err("this command needs a newer agent".into()));
        let bad = run(&root, &Action::Snapshot { name: "--etcd-s3".into() }, &[]).await.outcome;
        assert_eq!(bad, Err("`--etcd-s3` is not a valid name".into()));
    }
}
