//! Carries out the commands of the provisioner, mostly through `k3s`.

use crate::node::k3s::units;
use crate::node::report::probe::parse::k3s_version;
use crate::node::run::observe::K3S;
use crate::node::run::{removal, upgrade};
use crate::state::{BootedSlot, Root};
use muster_protocol::etcd::{NodeSeen, OwnMember};
use muster_protocol::grant::Action;
use muster_protocol::ids::ClusterId;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

/// The only add-ons that may be applied.
/// With any other, the provisioner could make itself an admin of the cluster.
const ADDONS: [(&str, &str); 3] = [
    ("runtimeclass-kata", include_str!("../../../../images/addons/runtimeclass-kata.yaml")),
    ("dns-replicas", include_str!("../../../../images/addons/dns-replicas.yaml")),
    ("nvidia-device-plugin", include_str!("../../../../images/addons/nvidia-device-plugin.yaml")),
];

/// What commands need to know about this node.
#[derive(Debug, Clone)]
pub struct CommandContext {
    pub root: Root,
    /// k3s's unit.
    pub unit: &'static str,
    pub cluster: ClusterId,
    /// The slot that this machine booted from.
    pub slot: Option<BootedSlot>,
    /// This server's member of etcd, as it is now.
    pub own: watch::Receiver<Option<OwnMember>>,
}

impl CommandContext {
    pub(super) fn k3s(&self) -> PathBuf {
        self.root.path(K3S)
    }
}

/// Runs an action. `nodes` are the current Nodes in Kubernetes.
pub async fn run(context: &CommandContext, action: &Action, nodes: &[NodeSeen]) -> Result<String, String> {
    let k3s = &context.k3s();
    match action {
        Action::Unknown => Err("this command needs a newer agent".into()),
        Action::Drain { node, force } => removal::drain(context, node, *force).await,
        Action::Uncordon { node } => removal::uncordon(context, node).await,
        Action::DeleteNode { node } => removal::delete_node(context, node).await,
        Action::MoveLeader { to } => removal::move_leader(context, *to).await,
        Action::RemoveMember { id, name, peer } => {
            removal::remove_member(context, *id, name.as_deref(), *peer).await
        }
        Action::StopK3s => removal::stop_with_pods(&context.root, units::stop(context.unit)).await,
        Action::StartK3s => removal::start_k3s(context),
        Action::Reboot { reinstall } => removal::reboot(context, *reinstall).await,
        Action::SwitchVersions { to } => upgrade::run(context, to).await,
        Action::Leave => removal::leave(context).await,
        Action::Snapshot { name } => {
            let name = safe_word(name)?;
            let said = call(k3s, &["etcd-snapshot", "save", "--name", name], None, 120).await?;
            prune_snapshots(k3s).await;
            Ok(said)
        }
        Action::Apply { name, yaml } => {
            if !ADDONS.contains(&(name, yaml)) {
                return Err(format!(
                    "add-on {name} is not built into this agent\nhint: provisioner and agent must have the same release"
                ));
            }
            let apply = "kubectl apply --server-side --force-conflicts --field-manager=muster -f -";
            let said = call(k3s, &apply.split(' ').collect::<Vec<_>>(), Some(yaml), 60).await;
            said.map_err(|why| format!("add-on {name}: {why}"))
        }
        Action::Label { node, labels, taints, old_labels, old_taints } => {
            let seen = nodes.iter().find(|seen| seen.name == *node);
            let Some(seen) = seen else { return Err(format!("Kubernetes has no Node {node}")) };
            let mut said = String::new();
            for (verb, changes) in [
                ("label", label_changes(seen, labels, old_labels)),
                ("taint", taint_changes(seen, taints, old_taints)),
            ] {
                // kubectl would read it as an option.
                if let Some(bad) = changes.iter().find(|change| change.starts_with('-')) {
                    return Err(format!("`{bad}` is no {verb}"));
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
        tracing::warn!("old snapshots are not deleted: {why}");
    }
}

/// The version that `k3s --version` prints.
pub async fn version(k3s: &Path) -> Option<String> {
    let said = call(k3s, &["--version"], None, 10).await.ok()?;
    k3s_version(&said)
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
fn safe_word(word: &str) -> Result<&str, String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if word.starts_with(|c: char| c.is_ascii_alphanumeric()) && word.chars().all(fits) {
        Ok(word)
    } else {
        Err(format!("`{word}` is not a name"))
    }
}

pub(super) async fn call(
    k3s: &Path,
    arguments: &[&str],
    input: Option<&str>,
    limit_s: u64,
) -> Result<String, String> {
    let mut command = tokio::process::Command::new(k3s);
    command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command.stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() });
    let work = async {
        let mut child = command.spawn()?;
        if let (Some(mut stdin), Some(input)) = (child.stdin.take(), input) {
            stdin.write_all(input.as_bytes()).await?;
        }
        child.wait_with_output().await
    };
    let what = || format!("k3s {}", arguments.first().copied().unwrap_or_default());
    match tokio::time::timeout(Duration::from_secs(limit_s), work).await {
        Err(_) => Err(format!("{} did not end within {limit_s} s", what())),
        Ok(Err(error)) => Err(format!("cannot run {}: {error}", what())),
        Ok(Ok(done)) if done.status.success() => match String::from_utf8_lossy(&done.stdout).trim() {
            // `etcd-snapshot save` prints nothing, but its log names the snapshot.
            "" => Ok(last_lines(&done.stderr, 1)),
            said => Ok(said.to_owned()),
        },
        Ok(Ok(done)) => Err(format!("{}: {}", what(), last_lines(&done.stderr, 10))),
    }
}

/// The last lines of k3s's log, which have the reason of a failure. Warnings about unknown keys in
/// `config.yaml` are left out, because there are too many.
fn last_lines(log: &[u8], lines: usize) -> String {
    let log = String::from_utf8_lossy(log);
    let said = log.lines().filter(|line| !line.contains(SKIPPED_KEY) && !line.trim().is_empty());
    let said: Vec<&str> = said.collect();
    said[said.len().saturating_sub(lines)..].join("\n").trim().to_owned()
}

const SKIPPED_KEY: &str = " found in config.yaml, skipping";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::run::command_log::MAX_TEXT;
    use crate::testing::{Cluster, scratch};

    /// The log of k3s v1.36.3, with only one of its 27 warnings.
    const SAVED: &str = "time=\"2026-11-24T13:14:09Z\" level=warning msg=\"Unknown flag --token-file found in config.yaml, skipping\\n\"
time=\"2026-11-24T13:14:09Z\" level=info msg=\"Snapshot manual-x-mini-pc-1-1795526049 saved.\"
";

    #[test]
    fn of_k3s_s_log_the_end_is_told_and_not_its_warnings_of_our_configuration() {
        let told = last_lines(SAVED.as_bytes(), 1);
        assert_eq!(told, SAVED.lines().last().unwrap());
        let warning = SAVED.lines().next().unwrap().to_owned() + "\n";
        let failed =
            warning.repeat(27) + "time=\"…\" level=fatal msg=\"Error: see server log for details\"\n";
        assert!(failed.len() > MAX_TEXT);
        assert!(last_lines(failed.as_bytes(), 10).contains("see server log"));
        assert_eq!(last_lines(warning.as_bytes(), 10), "");
        let many: String = (0..20).map(|n| format!("{n}\n")).collect();
        assert_eq!(last_lines(many.as_bytes(), 2), "18\n19");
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
        root.write(K3S, script.as_bytes(), 0o755).unwrap();
        let context = CommandContext {
            root: Root::clone(&root),
            unit: "k3s.service",
            cluster: ClusterId([9; 16]),
            slot: None,
            own: watch::channel(None).1,
        };
        let snapshot = Action::Snapshot { name: "muster-17".into() };
        assert_eq!(run(&context, &snapshot, &[]).await, Ok("saved".into()));
        let log = root.read(&format!("{K3S}.log")).unwrap().unwrap();
        assert_eq!(
            String::from_utf8(log).unwrap(),
            "etcd-snapshot save --name muster-17\netcd-snapshot prune --name muster- --etcd-snapshot-retention 5\n"
        );
    }

    #[tokio::test]
    async fn output_input_and_failure_of_k3s_come_back() {
        let root = scratch();
        let script =
            "#!/bin/sh\ncase \"$1\" in kubectl) cat; echo \" $*\";; *) echo broken >&2; exit 1;; esac\n";
        root.write(K3S, script.as_bytes(), 0o755).unwrap();
        let context = &CommandContext {
            root: Root::clone(&root),
            unit: "k3s.service",
            cluster: ClusterId([9; 16]),
            slot: None,
            own: watch::channel(None).1,
        };
        let [(name, yaml), ..] = ADDONS;
        let apply = Action::Apply { name: name.into(), yaml: yaml.into() };
        let said = run(context, &apply, &[]).await.unwrap();
        assert!(said.starts_with(yaml.trim()) && said.contains("--server-side --force-conflicts"), "{said}");
        let role = "kind: ClusterRoleBinding".into();
        let refused = run(context, &Action::Apply { name: name.into(), yaml: role }, &[]).await;
        assert!(refused.is_err_and(|why| why.contains("not built into this agent")));
        let option = ("--kubeconfig".to_owned(), "/tmp/x".to_owned());
        let label = |labels, taints| Action::Label {
            node: Cluster::name(1),
            labels,
            taints,
            old_labels: vec![],
            old_taints: vec![],
        };
        let refused = run(context, &label(vec![option], vec![]), &[seen()]).await;
        assert_eq!(refused, Err("`--kubeconfig=/tmp/x` is no label".into()));
        let refused = run(context, &label(vec![], vec!["--all:NoExecute".into()]), &[seen()]).await;
        assert_eq!(refused, Err("`--all:NoExecute` is no taint".into()));
        let failed = run(context, &Action::Snapshot { name: "x".into() }, &[]).await;
        assert_eq!(failed, Err("k3s etcd-snapshot: broken".into()));
        let newer: Action = serde_json::from_str(r#"{"kind": "dance", "node": "mini-pc-1"}"#).unwrap();
        assert_eq!(run(context, &newer, &[]).await, Err("this command needs a newer agent".into()));
        let bad = run(context, &Action::Snapshot { name: "--etcd-s3".into() }, &[]).await;
        assert_eq!(bad, Err("`--etcd-s3` is not a name".into()));
    }
}
