//! Writes to Kubernetes while nodes are changed, and then checks that every acknowledged write is still there.

use super::access;
use crate::site::muster::{self, Muster};
use crate::{clock_ms, poll, stop};
use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const OBJECTS: &str = "/api/v1/namespaces/default/configmaps";
const LIMIT: Duration = Duration::from_secs(20);
/// How long a server may take to answer when all is over.
const SETTLE: Duration = Duration::from_secs(120);

pub(super) struct Writer {
    muster: Muster,
    kubectl: PathBuf,
    /// The servers' contexts in the kubeconfig. The first one is asked first.
    contexts: Vec<String>,
    acknowledged: Vec<String>,
}

impl Writer {
    /// Writes through these servers. Returns after the first acknowledged write.
    pub(super) fn start(muster: &Muster, servers: &[&str]) -> Result<Self> {
        muster.run(&["kubeconfig"], LIMIT)?;
        let (muster, kubectl) = (muster.clone(), access::kubectl()?);
        let mut writer = Self { muster, kubectl, contexts: vec![], acknowledged: vec![] };
        let known = writer.kubectl(&["config", "get-contexts", "-o", "name"])?.unwrap_or_default();
        let of = |server: &&str| {
            let end = format!("-{server}");
            let context = known.lines().find(|context| context.ends_with(&end)).map(str::to_owned);
            context.with_context(|| format!("the kubeconfig has no context for {server}"))
        };
        writer.contexts = servers.iter().map(of).collect::<Result<_>>()?;
        let started = Instant::now();
        while writer.acknowledged.is_empty() {
            writer.write()?;
            if started.elapsed() > SETTLE {
                bail!("no server takes a write{}", muster::tail(&writer.muster.log(), 4));
            }
        }
        Ok(writer)
    }

    /// One write. If a server does not take it, the next one gets the next write.
    pub(super) fn write(&mut self) -> Result<()> {
        let name = format!("lab-write-{}", clock_ms());
        let file = self.muster.folder.join("write.json");
        let object = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name } });
        std::fs::write(&file, object.to_string()).with_context(|| file.display().to_string())?;
        let context = self.contexts[0].clone();
        let file = file.display().to_string();
        match self.kubectl(&["--context", &context, "create", "--raw", OBJECTS, "-f", &file])? {
            Some(_) => self.acknowledged.push(name),
            None => self.contexts.rotate_left(1),
        }
        Ok(())
    }

    /// Every server must have all acknowledged writes. Returns a sentence for each fault.
    pub(super) fn lost(&self) -> Result<Vec<String>> {
        let mut complaints = Vec::new();
        for context in &self.contexts {
            let list = poll(
                SETTLE,
                || self.kubectl(&["--context", context, "get", "--raw", OBJECTS]),
                Option::is_some,
            )?;
            let found = match list.context("no answer").and_then(|list| names(&list)) {
                Ok(found) => found,
                Err(error) => {
                    complaints.push(format!("{context} does not list what was written: {error:#}"));
                    continue;
                }
            };
            let lost: Vec<&str> =
                self.acknowledged.iter().map(|name| &**name).filter(|name| !found.contains(*name)).collect();
            if !lost.is_empty() {
                complaints.push(format!("{context} has lost acknowledged writes: {}", lost.join(", ")));
            }
        }
        Ok(complaints)
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.acknowledged.len()
    }

    /// Returns its output, or `None` if it failed or was too slow.
    fn kubectl(&self, args: &[&str]) -> Result<Option<String>> {
        let mut command = self.muster.command(&self.kubectl);
        command.arg("--request-timeout=5s").args(args);
        match self.muster.to_end("kubectl", command, LIMIT) {
            Ok((Some(0), text)) => Ok(Some(text)),
            Ok(_) => Ok(None),
            Err(error) if stop::requested() => Err(error),
            Err(_) => Ok(None),
        }
    }
}

fn names(list: &str) -> Result<BTreeSet<String>> {
    let list: Value = serde_json::from_str(list).context("reading a list of Kubernetes")?;
    let items = list["items"].as_array().context("the list has no items")?;
    Ok(items.iter().filter_map(|item| item["metadata"]["name"].as_str()).map(str::to_owned).collect())
}
