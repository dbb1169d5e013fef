//! Puts an add-on into the cluster, but never over somebody else's RuntimeClass.

use crate::node::k3s::program::call;
use crate::node::probe::kata_deploy::MANAGED_BY;
use anyhow::Context;
use serde_json::Value;
use std::path::Path;

const APPLY: &str = "kubectl apply --server-side --force-conflicts --field-manager=muster -f -";
/// Fails if the object exists, so it cannot overwrite one that was created a moment ago.
const CREATE: &str = "kubectl create --field-manager=muster -f -";

pub(super) async fn apply(k3s: &Path, name: &str, yaml: &str) -> anyhow::Result<String> {
    let kubectl = async |line: &str, input| call(k3s, &line.split(' ').collect::<Vec<_>>(), input, 60).await;
    // An owner's `kubectl apply` of a class named `kata` keeps Muster's label, so that class is never updated.
    let (class, may_update) = match name {
        "runtimeclass-kata" => ("kata-qemu-runtime-rs", true),
        "runtimeclass-kata-alias" => ("kata", false),
        _ => return kubectl(APPLY, Some(yaml)).await,
    };
    // What the provisioner knows of the classes may be a minute old.
    let list = kubectl("kubectl get runtimeclass -o json", None).await?;
    let list: Value = serde_json::from_str(&list).context("cannot read the list of RuntimeClasses")?;
    let mut classes = list["items"].as_array().into_iter().flatten().map(|class| &class["metadata"]);
    match classes.find(|found| found["name"] == class) {
        None => kubectl(CREATE, Some(yaml)).await,
        Some(found) if may_update && found["labels"][MANAGED_BY] == "muster" => {
            kubectl(APPLY, Some(yaml)).await
        }
        Some(_) => Ok(format!("the cluster has its own RuntimeClass {class}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{scratch, write_program};
    use serde_json::json;

    #[tokio::test]
    async fn a_runtime_class_of_somebody_else_stays() {
        let root = scratch();
        let script = "#!/bin/sh\nif [ $2 = get ]; then cat $0.list; else cat >/dev/null; echo $2; fi\n";
        write_program(&root, "/k3s", script.as_bytes());
        for (addon, class, manager, done) in [
            ("runtimeclass-kata-alias", "kata-qemu-runtime-rs", "muster", "create"),
            ("runtimeclass-kata-alias", "kata", "Helm", "the cluster has its own"),
            ("runtimeclass-kata-alias", "kata", "muster", "the cluster has its own"),
            ("runtimeclass-kata", "kata", "muster", "create"),
            ("runtimeclass-kata", "kata-qemu-runtime-rs", "muster", "apply"),
            ("runtimeclass-kata", "kata-qemu-runtime-rs", "kata-deploy", "the cluster has its own"),
            ("dns-replicas", "kata", "Helm", "apply"),
        ] {
            let list = json!({"items": [{"metadata": {"name": class, "labels": {MANAGED_BY: manager}}}]});
            root.write("/k3s.list", list.to_string().as_bytes(), 0o644).unwrap();
            let said = apply(&root.path("/k3s"), addon, "").await.unwrap();
            assert!(said.starts_with(done), "{addon} {class} {manager}: {said}");
        }
    }
}
