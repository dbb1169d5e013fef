//! Finds and deletes the namespaces of this run and of killed ones.

use super::limits::Limits;
use super::plan::{has_condition, items, name, text};
use super::pods::{MANAGED_BY, PREFIX};
use crate::cli::clients::kubernetes::{Api, ApiError};
use hyper::Method;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub(super) const NAMESPACES: &str = "/api/v1/namespaces";

/// The namespaces of all runs, each with its version. A run that is alive changes the
/// version with every heartbeat.
pub(super) async fn namespaces(api: &mut Api) -> Result<Vec<(String, String)>, ApiError> {
    let (label, value) = MANAGED_BY;
    let list = api.get(&format!("{NAMESPACES}?labelSelector={label}%3D{value}")).await?;
    // These namespaces may be deleted. So their label is checked here again, not only by the server.
    let ours = |item: &&Value| name(item).starts_with(PREFIX) && item["metadata"]["labels"][label] == value;
    let version = |item: &Value| (name(item), text(&item["metadata"]["resourceVersion"]));
    Ok(items(&list).iter().filter(ours).map(version).collect())
}

/// Deletes namespaces. Returns those that still exist after the limit. One that is not found may still
/// appear until `late` is over.
pub(super) async fn remove(
    api: &mut Api,
    mut names: Vec<String>,
    late: Duration,
    limits: &Limits,
) -> Vec<String> {
    let started = Instant::now();
    let mut found = false;
    loop {
        let mut left = Vec::new();
        for name in names {
            let path = format!("{NAMESPACES}/{name}");
            let asked = match api.get(&path).await {
                Err(error) if error.is(404) && (found || started.elapsed() >= late) => continue,
                Err(error) => Err(error),
                Ok(namespace) => {
                    found = true;
                    delete(api, &path, namespace).await
                }
            };
            if let Err(error) = asked {
                tracing::debug!(%error, "asked again");
            }
            left.push(name);
        }
        if left.is_empty() || started.elapsed() >= limits.cleanup {
            return left;
        }
        names = left;
        sleep(limits.poll).await;
    }
}

async fn delete(api: &mut Api, path: &str, mut namespace: Value) -> Result<(), ApiError> {
    if namespace["metadata"]["deletionTimestamp"].is_null() {
        api.call(Method::DELETE, path, &Value::Null).await?;
    } else if is_only_held_by_another_api(&namespace) {
        namespace["spec"]["finalizers"] = json!([]);
        api.call(Method::PUT, &format!("{path}/finalize"), &namespace).await?;
    }
    Ok(())
}

/// Whether everything in the namespace is deleted, and only the namespace itself is left. Kubernetes
/// does not delete it while one of its APIs does not answer, for example because the metrics server
/// was on a node that is off.
fn is_only_held_by_another_api(namespace: &Value) -> bool {
    let is = |kind, status| has_condition(namespace, kind, status);
    is("NamespaceDeletionDiscoveryFailure", "True")
        && is("NamespaceDeletionContentFailure", "False")
        && is("NamespaceContentRemaining", "False")
        && is("NamespaceFinalizersRemaining", "False")
}
