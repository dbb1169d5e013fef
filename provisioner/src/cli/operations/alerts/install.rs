//! Applies and deletes the objects of the alerts. It never touches one that `muster alerts` did not create.

use super::objects::{
    AlertingObject, COLLECTIONS, CONFIG_MAPS, DEPLOYMENTS, OWN_METRICS_URL, OWNER, OWNER_LABEL,
    build_namespace, build_network_policy, build_objects, is_ours, name_of, note_config_versions,
};
use crate::api::alerts::Webhook;
use crate::cli::clients::kubernetes::{Api, ApiError};
use anyhow::{Result, ensure};
use hyper::Method;
use serde_json::Value;

const SERVERS: &str = "/api/v1/nodes?labelSelector=node-role.kubernetes.io%2Fcontrol-plane";

/// Returns whether the objects include VictoriaMetrics.
pub(super) async fn apply_objects(
    api: &mut Api,
    webhook: &Webhook,
    metrics_url: Option<&str>,
) -> Result<bool> {
    let last_run =
        allow_missing(api.get(&format!("{CONFIG_MAPS}/victoria-metrics")).await)?.unwrap_or_default();
    let metrics_url = metrics_url.or(last_run["data"]["url"].as_str()).unwrap_or(OWN_METRICS_URL);
    let mut objects = build_objects(webhook, metrics_url);
    objects.extend(build_network_policy(&api.get(SERVERS).await?));
    refuse_foreign_objects(api, &objects).await?;
    api.create("/api/v1/namespaces", &build_namespace()).await?;
    let mut applied = Vec::new();
    for AlertingObject { path, body } in &mut objects {
        if body["kind"] == "Deployment" {
            note_config_versions(body, &applied);
        }
        applied.push(api.apply(path, OWNER, body).await?);
    }
    delete_objects_except(api, &objects).await?;
    Ok(metrics_url == OWN_METRICS_URL)
}

/// Admits the servers that were added or replaced since the policy was applied.
pub(super) async fn update_network_policy(api: &mut Api) -> Result<()> {
    if let Some(AlertingObject { path, body }) = build_network_policy(&api.get(SERVERS).await?)
        && allow_missing(api.get(&path).await)?.is_some_and(|existing| is_ours(&existing))
    {
        api.apply(&path, OWNER, &body).await?;
    }
    Ok(())
}

async fn refuse_foreign_objects(api: &mut Api, objects: &[AlertingObject]) -> Result<()> {
    let mut foreign = Vec::new();
    for AlertingObject { path, body } in objects {
        if allow_missing(api.get(path).await)?.is_some_and(|existing| !is_ours(&existing)) {
            foreign.push(format!("{}/{}", body["kind"].as_str().unwrap_or_default(), name_of(body)));
        }
    }
    ensure!(
        foreign.is_empty(),
        "the cluster has alerting objects that this command did not create, so it changed nothing there\n\
         hint: muster alerts enable --provisioner-only keeps them; to replace them, first run kubectl -n alerting delete {}",
        foreign.join(" ")
    );
    Ok(())
}

/// Returns how many it has deleted. The namespace stays, because its deletion would take others' objects with it.
pub(super) async fn delete_objects_except(api: &mut Api, kept: &[AlertingObject]) -> Result<usize> {
    let mut deleted = 0;
    for (_, collection) in COLLECTIONS.into_iter().rev() {
        for object in list_own_objects(api, collection).await? {
            let path = format!("{collection}/{}", name_of(&object));
            if kept.iter().all(|object| object.path != path) {
                allow_missing(api.call(Method::DELETE, &path, &Value::Null).await)?;
                deleted += 1;
            }
        }
    }
    Ok(deleted)
}

pub(super) async fn list_deployments(api: &mut Api) -> Result<Vec<Value>> {
    list_own_objects(api, DEPLOYMENTS).await
}

/// Whether all its pods are ready, and none has an older template.
pub(super) fn is_rolled_out(deployment: &Value) -> bool {
    let status = &deployment["status"];
    status["observedGeneration"] == deployment["metadata"]["generation"]
        && ["replicas", "updatedReplicas", "readyReplicas"]
            .iter()
            .all(|count| status[count] == deployment["spec"]["replicas"])
}

async fn list_own_objects(api: &mut Api, collection: &str) -> Result<Vec<Value>> {
    let list = api.get(&format!("{collection}?labelSelector={OWNER_LABEL}%3D{OWNER}")).await?;
    Ok(list["items"].as_array().into_iter().flatten().filter(|item| is_ours(item)).cloned().collect())
}

fn allow_missing(answer: Result<Value, ApiError>) -> Result<Option<Value>, ApiError> {
    match answer {
        Err(error) if error.is(404) => Ok(None),
        answer => answer.map(Some),
    }
}
