//! Checks the cluster from inside, with pods on every node.

mod cleanup;
mod cuda;
mod delays;
mod evaluate;
mod limits;
mod plan;
mod pods;
mod run;

use super::read_status::Watcher;
use crate::api::status::{API_VERSION, MachinePart};
use crate::cli::clients::credential::Credential;
use crate::cli::clients::kubernetes::{Access, Api, newest_roster};
use crate::cli::clients::new_runtime;
use crate::cli::options::{Common, Output};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::store::founding::random;
use evaluate::{Check, CheckResult, Outcome, fail_without_kvm, has_only_stand_ins, overall};
use limits::Limits;
use muster_protocol::text::AsText;
use plan::{AgentFacts, Agents};
use pods::{PREFIX, Run};
use run::{RunError, Verifier};
use serde::Serialize;
use std::future::pending;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// What `-o json` prints.
#[derive(Debug, Serialize)]
struct Verified<'a> {
    #[serde(rename = "apiVersion")]
    api_version: &'static str,
    cluster: &'a str,
    result: Outcome,
    checks: &'a [CheckResult],
}

pub(crate) fn verify_cluster(common: &Common, timeout_s: u64, output: Output) -> Result<(), Failure> {
    require_pass(&run_and_print_checks(common, timeout_s, output)?)
}

/// As [`verify_cluster`], but a cluster whose nodes all declare that they run no pods is no failure.
pub(crate) fn verify_after_install(common: &Common, timeout_s: u64) -> Result<(), Failure> {
    let findings = run_and_print_checks(common, timeout_s, Output::Table)?;
    if has_only_stand_ins(&findings) { Ok(()) } else { require_pass(&findings) }
}

fn run_and_print_checks(
    common: &Common,
    timeout_s: u64,
    output: Output,
) -> Result<Vec<CheckResult>, Failure> {
    let credential = Credential::load(common)?;
    let roster = newest_roster(common, &credential)?;
    let access = Access::of(&credential, &roster)?;
    let api = Api::new(&access)?;
    let run = Run {
        namespace: format!("{PREFIX}{}", random::<4>()?.to_text()),
        token: random::<16>()?.to_text(),
        seconds: timeout_s,
    };
    let limits = Limits {
        checks: Duration::from_secs(timeout_s),
        kata_start: Duration::from_secs((timeout_s / 5).max(60)),
        cleanup: Duration::from_secs(120),
        late: Duration::from_secs(10),
        poll: Duration::from_millis(500),
        heartbeat: Duration::from_secs(5),
    };
    let machines = machines(common);
    let agents: Agents =
        machines.iter().map(|machine| (machine.name.clone(), AgentFacts::of(machine))).collect();
    print::note("starting a few small pods on every node");
    let runtime = new_runtime()?;
    let mut verifier = Verifier::new(api, run, limits);
    let findings = runtime.block_on(verifier.verify(&agents, stopped));
    for namespace in verifier.left {
        print::note(&format!(
            "the namespace `{namespace}` may still be there; the next `muster verify` deletes it"
        ));
    }
    let mut findings = findings.map_err(|error| match error {
        RunError::Api(_) | RunError::NoAccount(_) => Failure::new(Code::TimedOut, error),
        RunError::Interrupted => Failure::new(Code::Failed, error),
    })?;
    machines
        .iter()
        .for_each(|machine| fail_without_kvm(&mut findings, &machine.name, machine.evidence.kata.as_ref()));
    runtime.block_on(async {
        tokio::select! {
            () = cuda::check_cuda(&credential, &roster, &machines, &mut findings) => Ok(()),
            () = stopped() => Err(Failure::new(Code::Failed, RunError::Interrupted)),
        }
    })?;
    let result = overall(&findings);
    let report = Verified { api_version: API_VERSION, cluster: &access.cluster, result, checks: &findings };
    match output {
        Output::Json => print::json(&report)?,
        Output::Table => print::out(&text(&findings))?,
    }
    Ok(findings)
}

fn require_pass(findings: &[CheckResult]) -> Result<(), Failure> {
    match overall(findings) {
        Outcome::Passed => Ok(()),
        Outcome::Failed => Err(Code::Failed.because("a check failed")),
        Outcome::Skipped => Err(Code::Failed.because("no check could run in a pod")),
    }
}

/// What the agents report. If nobody answers, the checks cover what Kubernetes shows.
fn machines(common: &Common) -> Vec<MachinePart> {
    Watcher::default().look(common).map(|status| status.machines).unwrap_or_default()
}

/// Waits for a signal that ends this program.
async fn stopped() {
    let told = |kind| async move {
        match signal(kind) {
            Ok(mut signals) => drop(signals.recv().await),
            Err(_) => pending().await,
        }
    };
    tokio::select! {
        () = told(SignalKind::interrupt()) => {}
        () = told(SignalKind::terminate()) => {}
        () = told(SignalKind::hangup()) => {}
    }
}

/// A table with a row for each node, then the reasons for everything that did not pass.
fn text(findings: &[CheckResult]) -> String {
    let mut checks = Check::ALL.to_vec();
    checks.retain(|check| {
        !matches!(check, Check::Gpu | Check::Cuda) || findings.iter().any(|one| one.check == *check)
    });
    let mut nodes: Vec<&str> = findings.iter().map(|finding| finding.node.as_str()).collect();
    nodes.dedup();
    let cell = |node: &str, check: Check| {
        let finding = findings.iter().find(|finding| finding.node == node && finding.check == check);
        match finding.map(|finding| finding.result) {
            Some(Outcome::Passed) => "ok",
            Some(Outcome::Failed) => "failed",
            Some(Outcome::Skipped) | None => "-",
        }
    };
    let row = |node: &&str| -> Vec<String> {
        let cells = checks.iter().map(|check| cell(node, *check).to_string());
        [node.to_string()].into_iter().chain(cells).collect()
    };
    let heads: Vec<String> = checks.iter().map(|check| check.word().to_uppercase()).collect();
    let heads: Vec<&str> = ["NODE"].into_iter().chain(heads.iter().map(String::as_str)).collect();
    let mut text = print::table(&heads, nodes.iter().map(row));
    for (reason, nodes) in reasons(findings, &nodes) {
        text.push_str(&format!("{}: {}\n", print::clean(&nodes.join(", ")), print::clean(&reason)));
    }
    text
}

/// Lists each reason once, with its nodes.
fn reasons<'a>(findings: &[CheckResult], nodes: &[&'a str]) -> Vec<(String, Vec<&'a str>)> {
    let mut reasons: Vec<(String, Vec<&str>)> = Vec::new();
    for node in nodes {
        let open = findings.iter().filter(|one| one.node == *node && one.result != Outcome::Passed);
        let mut checks: Vec<(String, Vec<&str>)> = Vec::new();
        for finding in open {
            let word = if finding.result == Outcome::Failed { "failed" } else { "not checked" };
            add(&mut checks, format!("{word}: {}", finding.detail), finding.check.word());
        }
        for (why, checks) in checks {
            add(&mut reasons, format!("{} {why}", checks.join(", ")), node);
        }
    }
    reasons
}

fn add<'a>(groups: &mut Vec<(String, Vec<&'a str>)>, key: String, value: &'a str) {
    match groups.iter_mut().find(|(known, _)| *known == key) {
        Some((_, values)) => values.push(value),
        None => groups.push((key, vec![value])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings() -> Vec<CheckResult> {
        let finding = |node: &str, check, result, detail: &str| CheckResult {
            skip: None,
            node: node.into(),
            check,
            result,
            detail: detail.into(),
        };
        vec![
            finding("a", Check::Pod, Outcome::Passed, "busybox"),
            finding("a", Check::Kata, Outcome::Skipped, "the node has no Kata"),
            finding("b", Check::Pod, Outcome::Failed, "evil\x1b[2J"),
            finding("b", Check::Kata, Outcome::Skipped, "the node has no Kata"),
            finding("c", Check::Pod, Outcome::Skipped, "not Ready"),
            finding("c", Check::Kata, Outcome::Skipped, "not Ready"),
        ]
    }

    #[test]
    fn the_table_has_a_row_for_each_node_and_each_reason_once() {
        let expected = "\
NODE  POD     DNS  NETWORK  SERVICE  KATA
a     ok      -    -        -        -
b     failed  -    -        -        -
c     -       -    -        -        -
a, b: kata not checked: the node has no Kata
b: pod failed: evil\u{fffd}[2J
c: pod, kata not checked: not Ready
";
        assert_eq!(text(&findings()), expected);
    }

    /// Other programs depend on this form.
    #[test]
    fn the_json_has_this_form() {
        let report = Verified {
            api_version: API_VERSION,
            cluster: "lab",
            result: Outcome::Failed,
            checks: &findings()[1..2],
        };
        let expected = r#"{"apiVersion":"muster/v1","cluster":"lab","result":"failed","checks":[{"node":"a","check":"kata","result":"skipped","detail":"the node has no Kata"}]}"#;
        assert_eq!(serde_json::to_string(&report).unwrap(), expected);
    }

    #[test]
    fn cuda_has_a_column_and_does_not_vouch_for_pods() {
        let passed = [CheckResult { check: Check::Cuda, ..findings().remove(0) }];
        assert!(text(&passed).contains("KATA  CUDA\n"));
        assert_eq!(overall(&passed), Outcome::Skipped);
    }
}
