//! Creates, reads, patches and deletes objects. A write is tried again if another one was faster.

use crate::base::clock::rfc3339_now;
use crate::etcd::gateway::{Entry, EtcdError, Gateway, USUAL};
use serde_json::{Map, Value, json};
use std::time::Duration;

const TRIES: usize = 20;

#[derive(Debug, thiserror::Error)]
pub enum ObjectError {
    #[error("not found")]
    NotFound,
    #[error("already exists")]
    Exists,
    #[error("the object has been modified; please apply your changes to the latest version and try again")]
    Conflict,
    #[error(transparent)]
    Etcd(#[from] EtcdError),
}

/// `/api/v1/nodes/x` is stored under `/registry/api/v1/nodes/x`.
pub fn key(path: &str) -> String {
    format!("/registry{path}")
}

pub async fn get(etcd: &Gateway, path: &str) -> Result<Value, ObjectError> {
    etcd.get(&key(path), USUAL).await?.as_ref().and_then(shown).ok_or(ObjectError::NotFound)
}

pub async fn list(etcd: &Gateway, collection: &str, limit: Duration) -> Result<Vec<Value>, ObjectError> {
    Ok(etcd.list(&format!("{}/", key(collection)), limit).await?.iter().filter_map(shown).collect())
}

pub async fn create(etcd: &Gateway, path: &str, mut object: Value) -> Result<Value, ObjectError> {
    stamp(&mut object);
    if etcd.put_if(&key(path), &object.to_string(), 0).await? {
        get(etcd, path).await
    } else {
        Err(ObjectError::Exists)
    }
}

/// Changes an existing object. `change` always gets the newest version.
pub async fn update(
    etcd: &Gateway,
    path: &str,
    mut change: impl FnMut(&mut Value),
) -> Result<Value, ObjectError> {
    for _ in 0..TRIES {
        let entry = etcd.get(&key(path), USUAL).await?.ok_or(ObjectError::NotFound)?;
        let mut object = shown(&entry).ok_or(ObjectError::NotFound)?;
        change(&mut object);
        if etcd.put_if(&key(path), &object.to_string(), entry.revision).await? {
            return get(etcd, path).await;
        }
    }
    Err(ObjectError::Conflict)
}

pub async fn patch(etcd: &Gateway, path: &str, patch: &Value) -> Result<Value, ObjectError> {
    update(etcd, path, |object| merge(object, patch)).await
}

/// Approximates server-side apply: creates the object, or merges into it. Fields have no owners.
pub async fn apply(etcd: &Gateway, path: &str, object: &Value) -> Result<Value, ObjectError> {
    match create(etcd, path, object.clone()).await {
        Err(ObjectError::Exists) => patch(etcd, path, object).await,
        created => created,
    }
}

/// A merge patch (RFC 7386): null removes.
pub fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        *target = patch.clone();
        return;
    };
    let mut map = if let Value::Object(map) = target.take() { map } else { Map::new() };
    for (key, value) in patch {
        if value.is_null() {
            map.remove(key);
        } else {
            merge(map.entry(key.clone()).or_insert(Value::Null), value);
        }
    }
    *target = Value::Object(map);
}

/// Deletes an object. One with finalizers is only marked, and the controllers delete it.
pub async fn delete(etcd: &Gateway, path: &str) -> Result<Value, ObjectError> {
    let object = get(etcd, path).await?;
    let held = object["metadata"]["finalizers"].as_array().is_some_and(|f| !f.is_empty());
    if held {
        return update(etcd, path, |o| {
            if o["metadata"]["deletionTimestamp"].is_null() {
                o["metadata"]["deletionTimestamp"] = json!(rfc3339_now());
            }
        })
        .await;
    }
    etcd.delete(&key(path)).await?;
    Ok(object)
}

fn shown(entry: &Entry) -> Option<Value> {
    let mut object: Value = serde_json::from_slice(&entry.value).ok()?;
    object["metadata"]["resourceVersion"] = json!(entry.revision.to_string());
    Some(object)
}

fn stamp(object: &mut Value) {
    let metadata = &mut object["metadata"];
    if metadata["creationTimestamp"].is_null() {
        metadata["creationTimestamp"] = json!(rfc3339_now());
    }
    if metadata["uid"].is_null() {
        metadata["uid"] = json!(uuid());
    }
}

/// A random UUID (RFC 9562, version 4). It is all zeros if the kernel gives no random bytes.
pub fn uuid() -> String {
    let mut b = [0u8; 16];
    let _ = getrandom::fill(&mut b);
    b[6] = (b[6] & 0x0f) | 0x40;
    b[8] = (b[8] & 0x3f) | 0x80;
    let hex: String = b.iter().map(|x| format!("{x:02x}")).collect();
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_removes_and_maps_merge() {
        let mut target = json!({"a": {"b": 1, "c": 2}, "d": [1]});
        merge(&mut target, &json!({"a": {"b": null, "e": 3}, "d": [2]}));
        assert_eq!(target, json!({"a": {"c": 2, "e": 3}, "d": [2]}));
    }
}
