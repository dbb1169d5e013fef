//! Applies the owner's Kubernetes YAML with kubectl, beside all commands. `muster_protocol::workloads` has the rules.

use crate::node::k3s::files::K3S;
use crate::node::run::node_state::NodeState;
use crate::program::Program;
use crate::state::Root;
use crate::tasks::{Task, blocking};
use anyhow::{Context, anyhow, ensure};
use muster_protocol::ids::Digest;
use muster_protocol::signed::{Recipient, SignedBy};
use muster_protocol::workloads::{
    APPLY_TIMEOUT_S, Ledger, MAX_FILE_BYTES, WorkloadDelivery, WorkloadFile, WorkloadJob, WorkloadReport,
};
use ruzstd::decoding::StreamingDecoder;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::fs::File;
use std::io::{Read, Write};
use std::time::Duration;

/// kubectl reads the file from here, so that the agent never holds all of it.
const UNPACKED: &str = "/run/muster/manifest.yaml";
const LEDGER: &str = "muster-manifests";
/// Muster's add-ons have another field manager. With the same one, each would remove the other's fields.
const APPLY: [&str; 4] = ["apply", "--server-side", "--force-conflicts", "--field-manager=muster-manifests"];
const REQUEST_TIMEOUT_S: u64 = 30;
const MAX_ERROR_BYTES: usize = 600;

#[derive(Debug, Default)]
pub(super) struct WorkloadRunner {
    pub(super) task: Task<anyhow::Result<Ledger>>,
    /// The running job, or a result that the provisioner has not received yet.
    pub(super) report: Option<WorkloadReport>,
}

impl WorkloadRunner {
    /// `reported` was in the request that this reply answers.
    pub(super) fn handle_reply(
        &mut self,
        node: &NodeState,
        reported: Option<&WorkloadReport>,
        delivery: Option<WorkloadDelivery>,
    ) {
        self.report.take_if(|report| report.outcome.is_some() && Some(&*report) == reported);
        let Some(delivery) = delivery.filter(|_| self.report.is_none()) else { return };
        match verify_job(node, &delivery) {
            Ok(job) => {
                let root = node.root.clone();
                self.report = Some(WorkloadReport { job: job.id, outcome: None });
                self.task = Task::start(async move { run_job(&root, &job, delivery.packed).await });
            }
            Err(why) => tracing::warn!(%why, "ignoring an invalid order to apply Kubernetes manifests"),
        }
    }

    pub(super) fn finish(&mut self, outcome: anyhow::Result<Ledger>) {
        let Some(report) = &mut self.report else { return };
        report.outcome = Some(outcome.map_err(|error| {
            let text = format!("{error:#}");
            tracing::warn!("cannot apply Kubernetes manifests: {text}");
            text[..text.floor_char_boundary(MAX_ERROR_BYTES)].into()
        }));
    }
}

fn verify_job(node: &NodeState, delivery: &WorkloadDelivery) -> anyhow::Result<WorkloadJob> {
    let me = Some((&node.local.manifest.get().node, node.local.key.public().fingerprint()));
    let recipient = Recipient { me, delegation: node.root.numbers()?.delegation, ..Recipient::default() };
    Ok(delivery.job.verify(SignedBy::Online(&node.local.trust), &recipient)?.into_inner())
}

async fn run_job(root: &Root, job: &WorkloadJob, packed: Vec<u8>) -> anyhow::Result<Ledger> {
    let mut saved = SavedLedger::read(root).await?;
    if let Some(file) = &job.apply
        && saved.ledger.begin(job.id, file)
    {
        saved.write(root).await?;
        tracing::info!(file = file.name, "applying a Kubernetes manifest");
        let applied = apply_file(root, file, packed).await;
        let _replaced_next_time = root.remove(UNPACKED);
        saved = SavedLedger::read(root).await?;
        saved.ledger.finish(job.id, file, applied.is_ok());
        saved.write(root).await?;
        applied?;
    }
    saved.ledger.0.retain(|name, _| job.names.contains(name));
    Ok(saved.ledger)
}

async fn apply_file(root: &Root, file: &WorkloadFile, packed: Vec<u8>) -> anyhow::Result<()> {
    let own_root = root.clone();
    let digest = file.digest;
    blocking(move || unpack_file(&own_root, &packed, digest)).await.context("unpacking the file")?;
    let mut apply = kubectl(root, APPLY_TIMEOUT_S, &APPLY);
    if let Some(name) = &file.namespace {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        // This manager owns no field, so the labels from another file stay.
        send_object(root, &["apply", "--server-side", "--field-manager=muster-namespaces"], &namespace)
            .await?;
        apply.args(["--namespace", name]);
    }
    match run_kubectl(apply.arg("-f").arg(root.path(UNPACKED))).await {
        // The file has only comments.
        Err(error) if error.to_string() == "error: no objects passed to apply" => Ok(()),
        Err(error) => Err(anyhow!(format!("{error:#}").replace(UNPACKED, &file.name))),
        Ok(_) => Ok(()),
    }
}

fn unpack_file(root: &Root, packed: &[u8], digest: Digest) -> anyhow::Result<()> {
    root.write(UNPACKED, b"", 0o600)?;
    let mut file = File::options().write(true).open(root.path(UNPACKED))?;
    let mut text = StreamingDecoder::new(packed)?.take(MAX_FILE_BYTES as u64);
    let mut hash = Sha256::new();
    let mut buffer = [0; 16 << 10];
    while let length @ 1.. = text.read(&mut buffer)? {
        hash.update(&buffer[..length]);
        file.write_all(&buffer[..length])?;
    }
    ensure!(Digest(hash.finalize().into()) == digest, "it does not have the signed digest");
    Ok(())
}

/// The ledger in its ConfigMap.
#[derive(Default)]
struct SavedLedger {
    ledger: Ledger,
    /// Null if the ConfigMap does not exist.
    resource_version: Value,
}

impl SavedLedger {
    async fn read(root: &Root) -> anyhow::Result<Self> {
        let get = ["get", "configmap", LEDGER, "--namespace=kube-system", "--ignore-not-found", "-o", "json"];
        let printed = run_kubectl(&mut kubectl(root, REQUEST_TIMEOUT_S, &get)).await?;
        if printed.is_empty() {
            return Ok(Self::default());
        }
        let object: Value = serde_json::from_slice(&printed)?;
        let ledger = serde_json::from_slice(object["data"]["files"].as_str().unwrap_or_default().as_bytes())
            .with_context(|| {
                format!("the ConfigMap kube-system/{LEDGER} is damaged; deleting it applies all files again")
            })?;
        Ok(Self { ledger, resource_version: object["metadata"]["resourceVersion"].clone() })
    }

    /// Fails if somebody else has written it since it was read.
    async fn write(&self, root: &Root) -> anyhow::Result<()> {
        let object = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": LEDGER, "namespace": "kube-system", "resourceVersion": self.resource_version},
            "data": {"files": serde_json::to_string(&self.ledger)?},
        });
        send_object(root, if self.resource_version.is_null() { &["create"] } else { &APPLY }, &object).await
    }
}

async fn send_object(root: &Root, arguments: &[&str], object: &Value) -> anyhow::Result<()> {
    let mut program = kubectl(root, REQUEST_TIMEOUT_S, arguments);
    run_kubectl(program.args(["-f", "-"]).input(&object.to_string())).await.map(drop)
}

fn kubectl(root: &Root, timeout_s: u64, arguments: &[&str]) -> Program {
    let mut program = Program::new(root.path(K3S), Duration::from_secs(timeout_s));
    program.arg("kubectl").args(arguments);
    program
}

/// The error begins with kubectl's first complaint, which often causes the others.
async fn run_kubectl(program: &mut Program) -> anyhow::Result<Vec<u8>> {
    let output = program.run().await.context("kubectl")?;
    let log = String::from_utf8_lossy(&output.stderr);
    let complaints: Vec<&str> =
        log.lines().filter(|line| !line.starts_with("Warning:") && !line.starts_with("time=")).collect();
    ensure!(output.status.success(), "{}", complaints.join(" "));
    Ok(output.stdout)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::write_program;
    use muster_protocol::keys::SecretKey;
    use muster_protocol::workloads::Standing;
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    /// It keeps the ConfigMap and the applied texts in files beside itself.
    const KUBECTL: &str = r#"#!/bin/sh
        for file; do :; done
        case "$2 $file" in
        get*) [ ! -e "$0.ledger" ] || cat "$0.ledger" ;;
        *" -") cat >"$0.ledger" ;;
        *) if grep -q bad "$file"; then printf 'Warning: old\nit is invalid\n' >&2; exit 1; fi
           cat "$file" >>"$0.applied" ;;
        esac"#;

    #[tokio::test]
    async fn late_repeated_altered_and_refused_files_are_not_applied() {
        let dir = tempfile::tempdir().unwrap();
        let root = Root::new(dir.path());
        write_program(&root, K3S, KUBECTL.as_bytes());
        for (revision, signed, sent, expected) in [
            (2, "two", "two", Ok(Standing::Applied)),
            (2, "two", "two", Ok(Standing::Applied)),
            (1, "one", "one", Ok(Standing::Superseded)),
            (3, "three", "other", Err("unpacking the file: it does not have the signed digest")),
            (4, "bad", "bad", Err("it is invalid")),
            (4, "bad", "bad", Err("it is invalid")),
            (5, "five", "five", Ok(Standing::Applied)),
        ] {
            let digest = Digest::of(signed.as_bytes());
            let file = WorkloadFile { name: "a".into(), digest, namespace: None, is_once: false, revision };
            let job = WorkloadJob {
                id: revision,
                node: "one".parse().unwrap(),
                key: SecretKey::from_seed([1; 32]).public().fingerprint(),
                apply: Some(file.clone()),
                names: vec![file.name.clone()],
            };
            let outcome =
                run_job(&root, &job, compress_to_vec(sent.as_bytes(), CompressionLevel::Fastest)).await;
            let outcome =
                outcome.map(|ledger| ledger.standing_of(&file)).map_err(|error| format!("{error:#}"));
            assert_eq!(outcome, expected.map_err(String::from));
            assert!(!root.exists(UNPACKED));
        }
        assert_eq!(root.read(&format!("{K3S}.applied")).unwrap().unwrap(), b"twofive");
    }
}
