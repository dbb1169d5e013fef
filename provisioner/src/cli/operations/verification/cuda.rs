//! Asks the agent of each GPU node to call `cuInit`. This needs no pod, so it also works while pods use all GPUs.

use super::evaluate::{Check, CheckResult, Outcome};
use super::plan::Skip;
use crate::api::status::MachinePart;
use crate::cli::clients::credential::Credential;
use crate::cli::clients::lan;
use anyhow::Context;
use muster_identity::http::Client as Http;
use muster_protocol::capability::Capability;
use muster_protocol::gpu::{CUDA_FAILED, CUDA_ROUTE, CUDA_TIMEOUT_S};
use muster_protocol::roster::Roster;
use std::time::Duration;
use tokio::task::JoinSet;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2 * CUDA_TIMEOUT_S);
const TOO_OLD: &str = "its agent is too old (hint: muster apply --system; for an adopted node, muster adopt)";
const FAILURE_HINT: &str = "muster node logs NAME --unit kernel; see \"NVIDIA GPUs\" in docs/hardware.md";

#[derive(Debug, PartialEq, Eq)]
enum CudaPlan {
    NoGpu,
    Skip(String),
    Ask,
}

/// Adds a finding for each GPU node, after its others.
pub(super) async fn check_cuda(
    credential: &Credential,
    roster: &Roster,
    machines: &[MachinePart],
    findings: &mut Vec<CheckResult>,
) {
    let mut checks = JoinSet::new();
    for of_node in findings.chunk_by(|one, other| one.node == other.node) {
        let node = of_node[0].node.clone();
        let agent = match plan_cuda(of_node, machines.iter().find(|it| it.name == node)) {
            CudaPlan::NoGpu => continue,
            CudaPlan::Skip(why) => Err(anyhow::anyhow!(why)),
            CudaPlan::Ask => {
                lan::connect(credential, roster.nodes.iter().find(|it| it.name.as_str() == node))
            }
        };
        checks.spawn(async move {
            let (result, detail) =
                ask_agent(agent).await.unwrap_or_else(|why| (Outcome::Skipped, why.to_string()));
            CheckResult { node, check: Check::Cuda, result, detail, skip: None }
        });
    }
    findings.extend(checks.join_all().await);
    findings.sort_by(|one, other| one.node.cmp(&other.node));
}

/// `findings` are the node's other checks. They tell of a GPU even if the agent's report is not known.
fn plan_cuda(findings: &[CheckResult], machine: Option<&MachinePart>) -> CudaPlan {
    let gpu = machine.and_then(|machine| machine.evidence.gpu.as_ref());
    let mut skips = findings.iter().filter_map(|finding| finding.skip.as_ref());
    if gpu.is_none() && findings.iter().all(|finding| finding.check != Check::Gpu) {
        CudaPlan::NoGpu
    } else if let Some(why) = skips.find(|why| matches!(why, Skip::NotReady | Skip::GpuStandIn(_))) {
        CudaPlan::Skip(why.to_string())
    } else if machine.is_some_and(|machine| machine.agent_lacks(Capability::CudaCheck)) {
        CudaPlan::Skip(TOO_OLD.into())
    } else if gpu.is_some_and(|gpu| gpu.driver.is_none()) {
        CudaPlan::Skip("NVIDIA's driver is not loaded (hint: muster status)".into())
    } else {
        CudaPlan::Ask
    }
}

async fn ask_agent(agent: anyhow::Result<Http>) -> anyhow::Result<(Outcome, String)> {
    let response = agent?.get(CUDA_ROUTE, ANSWER_TIMEOUT).await.context("its agent does not answer")?;
    Ok(evaluate_answer(response.status, &response.body))
}

fn evaluate_answer(status: u16, body: &[u8]) -> (Outcome, String) {
    let line = format!("{:.300}", String::from_utf8_lossy(body).trim());
    match status {
        200 => (Outcome::Passed, line),
        CUDA_FAILED => (Outcome::Failed, format!("{line} (hint: {FAILURE_HINT})")),
        404 => (Outcome::Skipped, TOO_OLD.into()),
        _ => (Outcome::Skipped, line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_protocol::capability::Capabilities;
    use muster_protocol::gpu::GpuSeen;

    #[test]
    fn every_gpu_node_is_asked_or_has_a_reason() {
        let plan = |check, skip, machine: Option<&MachinePart>| {
            let finding = CheckResult {
                node: "a".into(),
                check,
                result: Outcome::Skipped,
                detail: String::new(),
                skip,
            };
            plan_cuda(&[finding], machine)
        };
        let mut machine =
            MachinePart { capabilities: Some(Capabilities::current()), ..MachinePart::default() };
        assert_eq!(plan(Check::Pod, None, Some(&machine)), CudaPlan::NoGpu);
        assert_eq!(plan(Check::Gpu, None, None), CudaPlan::Ask, "only Kubernetes knows the GPU");
        machine.evidence.gpu = Some(GpuSeen::default());
        assert!(
            matches!(plan(Check::Pod, None, Some(&machine)), CudaPlan::Skip(why) if why.contains("not loaded"))
        );
        machine.evidence.gpu = Some(GpuSeen { driver: Some("580.1".into()), ..GpuSeen::default() });
        assert_eq!(plan(Check::Pod, Some(Skip::NoImage), Some(&machine)), CudaPlan::Ask);
        for why in [Skip::NotReady, Skip::GpuStandIn("a file".into())] {
            assert_eq!(plan(Check::Gpu, Some(why.clone()), Some(&machine)), CudaPlan::Skip(why.to_string()));
        }
        machine.capabilities = Some(Capabilities::default());
        assert_eq!(plan(Check::Gpu, None, Some(&machine)), CudaPlan::Skip(TOO_OLD.into()));
    }

    #[test]
    fn only_a_check_that_has_run_passes_or_fails() {
        let outcomes = [200, 502, 403].map(|status| evaluate_answer(status, b"").0);
        assert_eq!(outcomes, [Outcome::Passed, Outcome::Failed, Outcome::Skipped]);
        assert_eq!(evaluate_answer(404, b"not found"), (Outcome::Skipped, TOO_OLD.into()));
    }
}
