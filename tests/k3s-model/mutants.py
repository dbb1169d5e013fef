#!/usr/bin/env python3
"""Puts all faults into the copy of the repository in the current directory, and prints their names.

`MUSTER_FAULT` then chooses one at run time. A name is `TEST.FAULT`: a test whose name contains TEST must fail.
"""

import pathlib
import re
import sys

CLUSTER = "provisioner/src/cluster/"
CORE = "provisioner/src/core/"
MACHINES = "provisioner/src/machines/"
STATUS = "provisioner/src/status/"
NODE = "agent/src/node/"
RULE = CLUSTER + "disruption/mod.rs"
TRIAL = "agent/src/settings_trial/"

# The name, the file, the right code, and the code with the fault, in which `@` is the right code.
# White space does not matter. A fault may have several rows.
FAULTS = [
    # Faults that release 0.3.0 had, or their nearest equivalents.
    ("random_requests.a-rollout-restarts-one-of-two-voters", RULE,
     "healthy >= needed", "@ || FAULT && kind == Disruption::Settings && healthy + 1 == voters"),
    ("random_requests.one-failed-probe-means-no-vote", CLUSTER + "disruption/health.rs",
     "(latest.is_etcd_down() || hangs)", "FAULT || @"),
    ("random_requests.one-failed-probe-means-no-vote", RULE,
     "!health::has_just_failed(view, node)", "FAULT || @"),
    ("random_requests.one-failed-probe-means-no-vote", RULE,
     "health::keeps_failing(view, &server.name) && !health::has_just_served(view, &server.name)", "(FAULT || @)"),
    ("random_requests.a-trial-ignores-an-ordered-stop", RULE,
     "!is_repair && holder.is_stopping", "!(FAULT && kind == Disruption::Settings) && @"),
    ("random_requests.a-trial-ignores-an-ordered-stop", RULE,
     "!is_off(record, view, server) &&", "!(FAULT && kind == Disruption::Settings) && @"),
    ("random_requests.an-upgrade-brings-a-failed-option", MACHINES + "held_settings.rs",
     "unproven.change().withhold(&mut declared, Some(&running));", "if !FAULT { @ }"),
    ("random_requests.an-order-outlives-its-reinstall", CORE + "ending.rs", "continued.is_none()", "!FAULT && @"),
    ("random_requests.a-running-node-loses-its-key", CORE + "reinstall.rs", "match is_dropped", "@ && !FAULT"),
    ("random_requests.an-old-k3s-gets-new-options", MACHINES + "upgrade_options.rs",
     "is_older(k3s, &it.k3s)", "!FAULT && @"),
    ("random_requests.a-repair-waits-for-a-trial", RULE,
     "&& !is_overdue(view, &holder.node)", "@ || FAULT && holder.reason == Disruption::Settings"),
    ("random_requests.a-dead-third-server-counts", CLUSTER + "change/join.rs",
     "!latest.held && view.now_ms", "FAULT || @"),
    ("random_requests.an-outage-reverts-an-address", TRIAL + "outage.rs", "(may_retry", "@ && !FAULT"),
    ("random_requests.an-outage-reverts-an-address", TRIAL + "mod.rs", "if facts.contact.is_unplugged", "@ && !FAULT"),
    ("random_requests.an-outage-reverts-an-address", TRIAL + "mod.rs", "|| self.tries_only_gateway()", "@ && !FAULT"),
    ("random_requests.certificates-need-a-healthy-cluster", NODE + "run/round.rs",
     "ends_within(RENEW_WITHOUT_QUORUM_S)", "!FAULT && @"),
    ("random_requests.a-restored-vm-keeps-its-status", STATUS + "live.rs",
     "if order == Some(Ordering::Less) &&",
     "if FAULT && order == Some(Ordering::Less) { self.heard(requester, now); return false; } @"),
    ("random_requests.a-revert-ignores-the-quorum", NODE + "run/trial_runner/revert.rs",
     "Ok(clearance) => clearance,", "_ if FAULT => Clearance::LostAnyway, @"),
    # One for each further invariant.
    ("random_requests.the-record-is-not-saved", CLUSTER + "controller/mod.rs",
     "self.next.record != before.record", "!FAULT && @"),
    ("random_requests.a-number-is-not-saved", CLUSTER + "controller/events.rs",
     "self.to_save.newest = numbers.newest;", "if !FAULT { @ }"),
    ("random_requests.new-versions-are-not-saved", CLUSTER + "controller/events.rs",
     "self.to_save.versions.extend(switched);", "if !FAULT { @ }"),
    ("random_requests.a-request-needs-no-permit", CLUSTER + "controller/requests.rs",
     "(Some(kind), _) => self.may_begin(", "(Some(_), _) if FAULT => {} @"),
    ("random_requests.a-worker-keeps-its-node", CLUSTER + "phases.rs",
     "Self::Member => Some(Self::Node)", "@.filter(|_| !FAULT)"),
    ("random_requests.the-gate-makes-a-cluster", NODE + "k3s/gate/decide.rs",
     "let Some(grant) = grant else {",
     "@ if FAULT { return Ok(Allowed { mode: StartMode::Init { nonce: [0; 16] }, to_save: saved.clone() }); }"),
    ("random_requests.a-learner-loses-the-lock", CLUSTER + "change/join.rs",
     "if joined(identity, view, joiner)", "@ || FAULT && last != JoinPhase::Begun"),
    ("random_requests.old-data-outlasts-a-restore", NODE + "k3s/gate/restore.rs",
     "saved.fence < restored", "!FAULT && @"),
    ("random_requests.a-port-move-needs-no-permit", NODE + "run/round.rs", "clearance != Clearance::QuorumRemains", "FAULT || @"),
    ("random_requests.a-removal-names-no-node", CORE + "operators.rs", "|_| row.installed", "@ && !FAULT"),
    ("random_requests.a-teardown-outlives-its-cancel", CORE + "teardown.rs",
     "TeardownRow::delete(self.tx)?;", "if FAULT { return Ok(()); } @"),
    ("random_requests.an-edited-manifest-is-not-applied", "provisioner/src/workloads/stored.rs",
     "old.digest == *digest &&", "FAULT || @"),
    # In random runs, `note_failure` stops the rollout too.
    ("stops_the_roll_out.a-rollout-goes-on-after-a-rollback", CLUSTER + "change/system.rs",
     "rollout.stop_at(&change.node);", "if FAULT { rollout.queue.retain(|it| it.node != change.node) } else { @ }"),
    # For the tests of pairs and cancels.
    ("no_pair.a-power-cut-is-forgotten", CLUSTER + "controller/requests.rs",
     "Request::CutPower(node) => {", "Request::CutPower(_) if FAULT => {} @"),
    ("no_pair.a-restart-forgets-the-stops", CLUSTER + "controller/mod.rs", "Self { record, commands,",
     "Self { record: if FAULT { Record { stops: [].into(), ..record } } else { record }, commands,"),
    ("no_pair.half-of-the-voters-are-enough", RULE, "voters / 2 + 1", "if FAULT { voters.div_ceil(2) } else { @ }"),
    ("no_pair.a-trial-is-no-permit", CLUSTER + "disruption/holders.rs",
     "is_stopping || !trial.has_failed", "!FAULT && (@)"),
    ("no_cancel.an-order-stays", CORE + "ending.rs", "continued.is_none()", "!FAULT && @"),
    ("no_cancel.the-new-key-stays", CORE + "ending.rs", "keys::readmit(", "!FAULT && @"),
    ("no_cancel.an-upgrade-starts-again", CLUSTER + "controller/ending.rs",
     "self.pause(&[due, &[Disruption::Upgrade]].concat());", "if !FAULT { @ }"),
    # What the random runs have found.
    ("join_never_starts.found", RULE, "is_off || is_stuck(view, node)", "@ && !FAULT"),
    ("never_becomes_ready.found", RULE, "is_repair && is_stuck(view, node)", "@ && !FAULT"),
    ("options_of_the_next.found", MACHINES + "upgrade_options.rs", "is_older(k3s, &it.k3s)", "!FAULT && @"),
    ("dies_during_its_reinstall.found", STATUS + "describe/checks.rs", "|| is_overdue", "@ && !FAULT"),
    ("moves_during_an_upgrade.found", STATUS + "machine_conditions.rs", "is_moved_disk(it)", "@ && !FAULT"),
    ("renamed_before_its_install.found", CORE + "apply.rs", "&& !row.installed", "@ && !FAULT"),
    ("newer_than_the_backup.found", MACHINES + "orders.rs", "&number_key(marker.order))?.is_none()", "@ && !FAULT"),
    ("while_the_cluster_grows.found", RULE, "members.len() == 1", "@ && !FAULT"),
    ("that_a_repair_removes.found", MACHINES + "settings_trials.rs", 'key.ends_with("-arg")', "@ && !FAULT"),
    ("without_a_usable_image.found", CORE + "agents.rs", "wait::NO_IMAGE, .. }))", "@ && !FAULT"),
    ("an_abandoned_init_does.found", CLUSTER + "controller/requests.rs",
     "unsaved.next.servers.remove(node);", "if !FAULT { @ }"),
    ("is_about_to_stop.found", NODE + "run/round.rs", "self.permit_rounds == 0", "FAULT || @"),
    ("the_report_of_a_worker.found", "provisioner/src/recovery/first_reports.rs", "== own.generation", "@ && !FAULT"),
    ("forwards_late.found", TRIAL + "mod.rs", "|| self.tries_only_gateway()", "@ && !FAULT"),
]

SWITCH = """
#[inline(never)]
fn has_fault(name: &str) -> bool {
    static CHOSEN: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();
    CHOSEN.get_or_init(|| std::env::var("MUSTER_FAULT").ok()).as_deref() == Some(name)
}
"""


def main() -> None:
    for name, file, right, wrong in FAULTS:
        path = pathlib.Path(file)
        parts = re.split(r"\s*".join(map(re.escape, right.replace(" ", ""))), path.read_text())
        if len(parts) != 2:
            sys.exit(f"{file} does not have this once: {right}\nhint: correct `{name}` in tests/k3s-model/mutants.py")
        path.write_text(wrong.replace("@", right).replace("FAULT", f'crate::has_fault("{name}")').join(parts))
    for crate in ("agent", "provisioner"):
        with pathlib.Path(crate, "src/lib.rs").open("a") as root:
            root.write(SWITCH)
    print("\n".join(dict.fromkeys(name for name, *_ in FAULTS)))


if __name__ == "__main__":
    main()
