//! Carries out a proposal with the work of the single commands. Each step can be repeated.

use super::UpgradeArgs;
use super::proposal::{Available, Component, Proposal, UpdateAction, propose_updates};
use super::survey::{is_upgrading, list_nodes, locate_marker, runs_sandboxes, survey_cluster};
use crate::api::apply::{Apply, Compare, Edit, When};
use crate::api::os_update::ApplySystem;
use crate::api::rollout::RolloutAction;
use crate::api::routes;
use crate::api::status::{ClusterStatus, MachinePart};
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::artifacts::list_available;
use crate::cli::operations::declare::plan_only;
use crate::cli::operations::downloads::{fetch_releases, select_releases};
use crate::cli::operations::image_build::build_fresh_images;
use crate::cli::operations::older_file::describe_older;
use crate::cli::operations::os_update::{
    OsUpdateOptions, await_present_nodes, default_limit_s, is_absent_worker, update_os,
};
use crate::cli::operations::pod_data::{PodFacts, drained};
use crate::cli::operations::progress::{self, AWAY, status_unless_away};
use crate::cli::operations::verification::verify_after_install;
use crate::cli::options::{Common, Output, PlanOptions};
use crate::cli::terminal::consent::Terms;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::interrupt::explain_on_interrupt;
use crate::cli::terminal::print;
use crate::cluster::permit::Disruption;
use crate::cluster::reasons::Wait;
use crate::config::checked::Config;
use crate::config::edit::{self, Draft, EditError, Place};
use crate::{config, durable};
use muster_protocol::condition::ConditionCode;
use std::ops::ControlFlow::{self, Break, Continue};
use std::path::Path;

const CONTINUES: &str = "a rollout that has begun continues\nhint: `muster upgrade` does the rest; `muster rollout pause` holds it";
const VERIFY_TIMEOUT_S: u64 = 5 * 60;

pub(super) struct PlannedUpgrade {
    pub(super) proposal: Proposal,
    pub(super) is_resumed: bool,
    is_minor: bool,
    /// It replaces the versions of a paused upgrade.
    ends_pause: bool,
    draft: Draft,
}

impl PlannedUpgrade {
    /// Changes nothing.
    pub(super) fn gather(
        client: &mut Client,
        path: &Path,
        available: &Available,
        args: &UpgradeArgs,
    ) -> Result<(Self, Terms), Failure> {
        let file = config::load(path)?;
        let difference = client.call(routes::COMPARE, &Compare { text: file.text.clone() })?;
        if let Some(older) = difference.older {
            return Err(Code::Failed.because(describe_older(path, older).two_lines()));
        }
        if difference.edits.iter().any(|edit| !is_version(edit) && edit.when != When::Serve) {
            return Err(Code::Failed.because("cluster.toml has other changes that are not applied\nhint: muster apply, then muster upgrade"));
        }
        let mut status = client.get(routes::STATUS)?;
        let running = survey_cluster(client, &file)?;
        let proposal = propose_updates(&running, available, args.minor);
        let is_newer = proposal.k3s.target().is_some_and(|to| to != status.cluster.k3s);
        let ends_pause = is_newer && status.cluster.permits.paused == [Disruption::Upgrade];
        status
            .cluster
            .conditions
            .retain(|it| !(ends_pause && it.known_code() == ConditionCode::RolloutPaused));
        refuse_while_held(&status)?;
        // A rollout takes the newest image of every architecture.
        let is_bad = |version| running.bad_images.contains(version);
        let is_skipped = |arch| proposal.os.get(arch).is_some_and(|os| os.action.is_none());
        if proposal.changes_os()
            && running.os.iter().any(|(arch, os)| is_bad(&os.declared) && is_skipped(arch))
        {
            return Err(Code::Failed.because(
                "the OS update would also repeat an image that was rolled back\nhint: muster apply --system does that; or add --no-os",
            ));
        }
        let draft = Draft::new(path, |text| write_versions(text, &file, &proposal, available))?;
        let mut terms = describe_effects(client, &status, &proposal)?;
        if ends_pause {
            terms.state("The paused upgrade resumes with the newer k3s.");
        }
        terms.pin_with_note(&file.text, "The file was edited.");
        let is_minor = running.resumes_minor
            || proposal.k3s.target().is_some_and(|to| proposal.k3s.minor.as_deref() == Some(to));
        Ok((Self { proposal, is_minor, ends_pause, is_resumed: running.is_resumed, draft }, terms))
    }

    /// The file is edited only when downloads and builds have succeeded, so a failure leaves no unapplied edit.
    pub(super) fn carry_out(
        &self,
        common: &Common,
        client: &mut Client,
        args: &UpgradeArgs,
    ) -> Result<(), Failure> {
        let _interrupt = explain_on_interrupt(CONTINUES.into());
        let config = &self.draft.config;
        let timeout_s = args.timeout.unwrap_or_else(|| default_limit_s(config.machines.len(), None));
        await_os_update(client, timeout_s)?;
        self.fetch_and_build(common, args)?;
        let request = plan_only(client, config.text.clone(), is_version)?;
        let marker = locate_marker(client)?;
        self.draft.save()?;
        durable::replace(&marker, if self.is_minor { b"minor" } else { b"" }, durable::PRIVATE)?;
        if self.proposal.changes_releases() {
            print::note("\n==> Upgrading the nodes (muster apply)");
            client.call(routes::APPLY, &Apply { force: args.force, ..request })?;
            if self.ends_pause {
                client.call(routes::ROLLOUT, &RolloutAction::Resume)?;
            }
            progress::wait(timeout_s, CONTINUES, || match status_unless_away(client)? {
                Some(status) => evaluate_upgrade(&status, config),
                None => Ok(Continue(AWAY.into())),
            })?;
        }
        if self.proposal.changes_os() {
            print::note("\n==> Updating the OS (muster apply --system)");
            let options = PlanOptions { plan: false, force: args.force, yes: true, output: Output::Table };
            update_os(common, &options, &OsUpdateOptions::waiting(timeout_s))?;
        }
        print::note("\n==> Checking the cluster with pods (muster verify)");
        verify_after_install(common, VERIFY_TIMEOUT_S)?;
        std::fs::remove_file(marker)?;
        let status = client.get(routes::STATUS)?;
        let left =
            Vec::from_iter(list_nodes(&status).filter_map(|node| describe_unfinished(&status, node, config)));
        match left.is_empty() {
            true => Ok(()),
            false => Err(Code::Findings.because(format!("{}\nhint: muster status", left.join("\n")))),
        }
    }

    fn fetch_and_build(&self, common: &Common, args: &UpgradeArgs) -> Result<(), Failure> {
        let config = &self.draft.config;
        let here = list_available(common)?;
        let mut missing = select_releases(common, config, None);
        missing.retain(|(it, _)| {
            !here.iter().any(|row| (row.kind, row.arch, &row.version) == (it.kind, it.arch, &it.version))
        });
        if self.proposal.changes_releases() && !missing.is_empty() {
            print::note("\n==> Downloading (muster fetch)");
            fetch_releases(common, missing, None, args.mirror())?;
        }
        for (arch, _) in self.proposal.os.iter().filter(|(_, os)| os.action == Some(UpdateAction::Build)) {
            print::note(&format!("\n==> Building the images (muster image build --fresh --arch {arch})"));
            build_fresh_images(common, *arch, config)?;
        }
        Ok(())
    }
}

/// Why the upgrade is not complete on this node. `muster verify` passes over a Node that is not Ready.
fn describe_unfinished(status: &ClusterStatus, node: &MachinePart, config: &Config) -> Option<String> {
    let is_behind = !has_versions(node, config) || status.cluster.rollout.left.contains(&node.name);
    let what = match (node.is_silent(), is_behind) {
        (true, true) => "is off, and is upgraded when it returns",
        (false, true) => "is not upgraded",
        (false, false) if node.evidence.node.as_ref().is_none_or(|seen| !seen.ready) => "is not ready",
        (_, false) => return None,
    };
    Some(format!("{} {what}", node.name))
}

/// Somebody may cancel it meanwhile. The later steps must not start it again.
fn await_os_update(client: &mut Client, timeout_s: u64) -> Result<(), Failure> {
    let mut left = client.get(routes::STATUS)?.cluster.rollout.left;
    if left.is_empty() {
        return Ok(());
    }
    print::note("\n==> Waiting for the OS update that has begun");
    let absent = await_present_nodes(client, timeout_s, CONTINUES)?;
    left.retain(|name| !absent.contains(name));
    let plan = client.call(routes::APPLY_SYSTEM, &ApplySystem { dry_run: true, ..ApplySystem::default() })?;
    match plan.nodes.iter().find(|node| node.step.restarts() && left.contains(&node.name.to_string())) {
        Some(node) => Err(Code::Failed.because(format!(
            "the OS update has ended, but {} lacks the newest image\nhint: muster upgrade asks again",
            node.name
        ))),
        None => Ok(()),
    }
}

fn is_version(edit: &Edit) -> bool {
    ["k3s.version", "kata.version"].contains(&edit.key.as_str())
}

fn write_versions(
    text: &str,
    file: &Config,
    proposal: &Proposal,
    available: &Available,
) -> Result<String, EditError> {
    let mut text = text.to_owned();
    if let Some(version) = proposal.k3s.target() {
        text = edit::set(&text, Place::Table("k3s"), "version", version.into())?;
    }
    let kata = file.kata.as_ref().zip(proposal.kata.as_ref().and_then(Component::target));
    if let Some((old, version)) = kata.filter(|(old, version)| old.version != *version) {
        text = edit::set(&text, Place::Table("kata"), "version", version.into())?;
        let archives =
            available.kata.iter().flatten().filter(|it| it.version == version).flat_map(|it| &it.archives);
        for (arch, digest) in
            archives.filter(|(arch, _)| old.sha256.iter().any(|(pinned, _)| pinned == *arch))
        {
            text = edit::set(&text, Place::Table("kata.sha256"), arch.word(), digest.to_string().into())?;
        }
    }
    Ok(text)
}

/// All that `muster apply` and `muster apply --system` would say before their own questions.
fn describe_effects(
    client: &mut Client,
    status: &ClusterStatus,
    proposal: &Proposal,
) -> Result<Terms, Failure> {
    if !proposal.has_work() {
        return Ok(Terms::default());
    }
    let is_installed = |name: &str| list_nodes(status).any(|node| node.name == name && !node.keeps_system);
    let nodes = drained(client, |name| proposal.changes_releases() || is_installed(name.as_str()))?;
    let mut terms = PodFacts::gather(client, &nodes)?.terms_of_drain();
    proposal
        .components()
        .filter_map(|(name, it)| Some((name, it.action.as_ref()?)))
        .for_each(|it| terms.pin(it));
    for (applies, line) in [
        (
            proposal.changes_releases(),
            "cluster.toml gets the new versions. Nodes are drained and restart k3s in turn. k3s cannot be rolled back.",
        ),
        (
            proposal.changes_os(),
            "Installed nodes are drained and rebooted in turn. One that does not become ready rolls back its OS.",
        ),
        (
            status.runs_with_one_server(),
            "warning: the Kubernetes API is unavailable while the only server restarts",
        ),
    ] {
        if applies {
            terms.state(line);
        }
    }
    for node in list_nodes(status).filter(|node| node.is_silent() && node.change.is_none()) {
        terms.state(&format!(
            "warning: {} does not report, so the upgrade cannot finish until it does",
            node.name
        ));
    }
    Ok(terms)
}

fn refuse_while_held(status: &ClusterStatus) -> Result<(), Failure> {
    let holds = [ConditionCode::Frozen, ConditionCode::ClusterStopped, ConditionCode::RolloutPaused];
    if let Some(node) = status.machines.iter().find(|it| it.conditions.has(ConditionCode::ManifestKept)) {
        let kept = Wait::KeepsManifest.to_hinted().two_lines();
        return Err(Code::Failed.because(format!("{}: {kept}", print::clean(&node.name))));
    }
    match holds.into_iter().find_map(|code| status.cluster.conditions.find(code)) {
        Some(condition) => Err(Code::Failed.because(print::clean(&condition.to_string()))),
        None => Ok(()),
    }
}

fn has_versions(node: &MachinePart, config: &Config) -> bool {
    let kata = config.kata.as_ref().filter(|_| runs_sandboxes(config, node));
    node.versions.k3s.as_ref() == Some(&config.k3s.version)
        && kata.is_none_or(|kata| node.versions.kata.as_ref() == Some(&kata.version))
}

/// The next line of the wait for k3s and Kata, or its end. Like the rollout, it passes over absent and skipped workers.
fn evaluate_upgrade(status: &ClusterStatus, config: &Config) -> Result<ControlFlow<String, String>, Failure> {
    refuse_while_held(status)?;
    let is_awaited = |node: &&MachinePart| {
        !is_absent_worker(node) && status.cluster.permits.skipped.iter().all(|it| it.as_str() != node.name)
    };
    let next = list_nodes(status).filter(is_awaited).find(|node| !has_versions(node, config));
    let Some(node) = list_nodes(status).find(|node| is_upgrading(node)).or(next) else {
        return Ok(Break("the rollout has ended".into()));
    };
    let why = node.describe_activity().or_else(|| node.conditions.most_relevant().map(ToString::to_string));
    Ok(Continue(print::clean(&format!(
        "{}: {}",
        node.name,
        why.as_deref().unwrap_or("waiting for its turn")
    ))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_protocol::etcd::NodeSeen;

    #[test]
    fn a_skipped_or_broken_worker_is_not_awaited_but_reported() {
        let config =
            config::parse("cluster.toml", include_str!("../../../../../../examples/cluster.toml")).unwrap();
        let mut status = ClusterStatus::default();
        let mut worker = MachinePart {
            name: "w".into(),
            is_admitted: true,
            state: "ready".into(),
            ..MachinePart::default()
        };
        worker.versions.k3s = Some("v1.30.0+k3s1".into());
        status.machines.push(worker.clone());
        assert!(evaluate_upgrade(&status, &config).unwrap().is_continue());
        status.cluster.permits.skipped.push("w".parse().unwrap());
        assert!(evaluate_upgrade(&status, &config).unwrap().is_break());
        assert_eq!(describe_unfinished(&status, &worker, &config).unwrap(), "w is not upgraded");
        worker.versions.k3s = Some(config.k3s.version.clone());
        for (ready, left) in [(false, Some("w is not ready")), (true, None)] {
            worker.evidence.node = Some(NodeSeen { ready, ..NodeSeen::blank("w".parse().unwrap()) });
            assert_eq!(describe_unfinished(&status, &worker, &config).as_deref(), left);
        }
    }
}
