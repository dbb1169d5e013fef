//! Keeps a sandbox node fit for Kata pods while the agent runs, and reports kata-deploy.

use crate::detect::cpu::memory_bytes;
use crate::node::adopted::journal::Journal;
use crate::node::k3s::gate::local::LocalState;
use crate::node::k3s::units::{self, unit};
use crate::node::kata::watch::{FileWatch, kata_deploy_file};
use crate::node::kata::{self, containerd, shm};
use crate::node::probe::kata_deploy::Traces;
use crate::node::run::problems::Topic;
use crate::node::run::round::{Memory, Seen};
use crate::node::run::settings;
use crate::state::{CONTAINERD_CHANGED, Root};
use anyhow::Context;
use muster_protocol::hint::{Hinted, in_one_line};
use muster_protocol::manifest::Manifest;
use muster_protocol::quorum::stop::{QuorumView, StopPurpose, may_stop};
use std::time::Duration;

/// For each of Kata's four modules. systemd gives the service 90 s to start.
pub(super) const MODPROBE_TIMEOUT: Duration = Duration::from_secs(15);

/// Loads Kata's kernel modules. Errors are ignored: a module may be for another CPU, and the status names a missing device.
pub(super) async fn load_modules(root: &Root, limit: Duration) {
    for name in kata::MODULE_NAMES {
        if let Err(error) = settings::load(root, name, limit).await {
            tracing::debug!("cannot load the kernel module {name}: {error:#}");
        }
    }
}

/// Replaces the annotations of an older agent when the service starts. Kata's installation would do that too late: after
/// a boot, k3s does not wait for it.
///
/// An adopted machine gets its new agent without a boot, so a worker restarts k3s, which leaves its pods running. A server
/// only reports it, because its restart could cost the quorum.
pub(super) async fn upgrade_annotations(
    root: &Root,
    manifest: &Manifest,
    is_adopted: bool,
) -> anyhow::Result<()> {
    let settings = manifest.kata.as_ref().map(|kata| kata.settings.as_slice()).unwrap_or_default();
    let has_changed = containerd::update_annotations(root, settings)?;
    let unit = unit(manifest.role);
    if has_changed
        && is_adopted
        && may_stop(&QuorumView::unknown(manifest.role), StopPurpose::Routine).is_ok()
        && units::state(unit).await?.active == "active"
    {
        tracing::info!(unit, "restarting k3s to limit the annotations of Kata pods");
        units::restart_k3s(root, unit).await?;
    }
    Ok(())
}

/// Runs in each round, before k3s may be started. `traces` are those that this server has found in the cluster.
pub(super) async fn maintain(
    root: &Root,
    local: &LocalState,
    seen: &mut Seen,
    memory: &mut Memory,
    watch: &mut FileWatch,
    traces: &Traces,
) {
    let wanted = local.manifest.get().kata.as_ref();
    let file = wanted.and_then(|_| kata_deploy_file(root));
    // A cluster without Muster's Kata may use kata-deploy.
    let object = traces.object.clone().filter(|_| wanted.is_some() || traces.has_muster_class);
    memory
        .problems
        .update_hinted(Topic::KataDeploy, file.clone().or(object).as_deref().map(kata_deploy_warning));
    let Some(wanted) = wanted else {
        [Topic::Kata, Topic::Shm].into_iter().for_each(|topic| memory.problems.update(topic, None));
        return;
    };

    let is_leaving =
        || Journal::load(root).is_ok_and(|journal| journal.is_some_and(|journal| journal.leaving));
    let sized = shm::enlarge(root, memory_bytes(root.as_path(), "MemTotal"), is_leaving);
    memory.problems.check(Topic::Shm, sized.context("Kata pods may run out of memory"));

    // An installation, an upgrade and leaving change the files themselves.
    if !memory.has_kata_files || seen.is_installing || seen.is_in_command {
        return;
    }
    watch.look(root).await;
    seen.is_kata_damaged = watch.is_damaged;
    // A repair would delete the files that containerd uses as long as kata-deploy's configuration is there.
    if file.is_none() && std::mem::take(&mut watch.needs_repair) {
        memory.install_again();
    }
    let problem = match (watch.is_damaged, &watch.missing) {
        (true, _) => Some(Hinted::new(
            "Kata's files were modified; Muster restores them unless kata-deploy is on this node",
            "put your settings under [kata] in cluster.toml",
        )),
        (false, Some(path)) => Some(Hinted::new(
            format!("Kata pods cannot start without {path}"),
            "set a new [kata] version, then run muster fetch and muster apply",
        )),
        (false, None) => {
            kata::write_settings(root, wanted).err().map(|error| Hinted::of_line(&in_one_line(&error, None)))
        }
    };
    let outdated = (seen.unit.active == "active" && root.exists(CONTAINERD_CHANGED)).then(|| {
        Hinted::new(
            "the new list of annotations that Kata pods may set takes effect when k3s next starts",
            format!("muster node reboot {}", local.manifest.get().node),
        )
    });
    memory.problems.update_hinted(Topic::Kata, problem.or(outdated));
}

fn kata_deploy_warning(trace: &str) -> Hinted {
    Hinted::new(
        format!("kata-deploy is installed ({trace}): it overwrites Muster's Kata and restarts k3s"),
        "uninstall it, for example with helm uninstall kata-deploy -n kube-system",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{scratch, write_program};

    #[tokio::test]
    async fn a_modprobe_that_hangs_does_not_hold_up_the_service() {
        let root = scratch();
        write_program(&root, "/sbin/modprobe", b"#!/bin/sh\nexec sleep 600\n");
        let limit = Duration::from_millis(20);
        let began = std::time::Instant::now();
        tokio::time::timeout(Duration::from_secs(60), load_modules(&root, limit)).await.unwrap();
        assert!(began.elapsed() >= limit, "modprobe did not run");
    }
}
