//! Changes Nodes: cordons, labels and taints them. Returns a merge patch and what kubectl prints.

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Map, Value, json};

/// A patch and what kubectl prints about it. There is no patch if nothing changes.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub patch: Option<Value>,
    pub said: String,
}

pub fn cordon(node: &Value, on: bool) -> Change {
    let name = name(node);
    let is = node["spec"]["unschedulable"].as_bool().unwrap_or(false);
    let word = if on { "cordoned" } else { "uncordoned" };
    if is == on {
        return Change { patch: None, said: format!("node/{name} already {word}") };
    }
    let spec = if on { json!({"unschedulable": true}) } else { json!({"unschedulable": null}) };
    Change { patch: Some(json!({"spec": spec})), said: format!("node/{name} {word}") }
}

/// `k=v` sets, `k-` removes.
pub fn label(node: &Value, specs: &[String], overwrite: bool) -> Result<Change> {
    let mut labels = Map::new();
    for spec in specs {
        if let Some(key) = spec.strip_suffix('-') {
            labels.insert(key.to_owned(), Value::Null);
        } else if let Some((key, value)) = spec.split_once('=') {
            match node["metadata"]["labels"][key].as_str() {
                Some(is) if is != value && !overwrite => {
                    bail!("'{key}' already has a value ({is}), and --overwrite is false");
                }
                Some(_) | None => drop(labels.insert(key.to_owned(), json!(value))),
            }
        } else {
            bail!("invalid label spec: {spec}");
        }
    }
    let only_removed = labels.values().all(Value::is_null);
    let word = if only_removed { "unlabeled" } else { "labeled" };
    let same = labels.iter().all(|(key, value)| node["metadata"]["labels"][key] == *value);
    if same {
        return Ok(Change { patch: None, said: format!("node/{} not labeled", name(node)) });
    }
    Ok(Change {
        patch: Some(json!({"metadata": {"labels": labels}})),
        said: format!("node/{} {word}", name(node)),
    })
}

/// `k=v:Effect` sets, `k:Effect-` removes.
pub fn taint(node: &Value, specs: &[String], overwrite: bool) -> Result<Change> {
    let mut taints: Vec<Value> = node["spec"]["taints"].as_array().cloned().unwrap_or_default();
    let mut word = "tainted";
    for spec in specs {
        if let Some(gone) = spec.strip_suffix('-') {
            word = "untainted";
            let (key, effect) =
                gone.rsplit_once(':').with_context(|| format!("invalid taint spec: {spec}"))?;
            let before = taints.len();
            taints.retain(|t| t["key"] != key || t["effect"] != effect);
            ensure!(taints.len() < before, "taint {gone:?} not found");
            continue;
        }
        let taint =
            crate::kubelet::node::taint(spec).with_context(|| format!("invalid taint spec: {spec}"))?;
        let same = |t: &Value| t["key"] == taint["key"] && t["effect"] == taint["effect"];
        let (is_taken, key) = (taints.iter().any(same), taint["key"].as_str().unwrap_or_default());
        ensure!(
            overwrite || !is_taken,
            "node {} already has {key} taint(s) with same effect(s) and --overwrite is false",
            name(node)
        );
        taints.retain(|t| !same(t));
        taints.push(taint);
    }
    let list = if taints.is_empty() { Value::Null } else { Value::Array(taints) };
    Ok(Change { patch: Some(json!({"spec": {"taints": list}})), said: format!("node/{} {word}", name(node)) })
}

fn name(node: &Value) -> &str {
    node["metadata"]["name"].as_str().unwrap_or_default()
}
