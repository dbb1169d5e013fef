//! Finds kata-deploy, Kata's own installer, among the cluster's objects. Pure.

use serde_json::Value;

/// kata-deploy's DaemonSet, in any namespace. Older releases give it no label.
pub(super) const DAEMON_SETS: &str = "/apis/apps/v1/daemonsets?fieldSelector=metadata.name%3Dkata-deploy";
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Traces {
    /// Kind and name of an object of kata-deploy.
    pub object: Option<String>,
    /// The cluster uses Muster's Kata.
    pub has_muster_class: bool,
}

/// Reads the API's lists. In its job mode, kata-deploy has RuntimeClasses but no DaemonSet.
pub(super) fn traces(classes: &[u8], daemon_sets: &[u8]) -> Traces {
    let [classes, daemon_sets] =
        [classes, daemon_sets].map(|list| serde_json::from_slice::<Value>(list).unwrap_or_default());
    let class_of = |manager: &str| {
        let mut all = classes["items"].as_array()?.iter().map(|class| &class["metadata"]);
        all.find(|class| class["labels"][MANAGED_BY] == manager)?["name"].as_str()
    };
    let namespace = daemon_sets["items"][0]["metadata"]["namespace"].as_str();
    let daemon_set = namespace.map(|namespace| format!("DaemonSet {namespace}/kata-deploy"));
    Traces {
        object: daemon_set.or_else(|| class_of("kata-deploy").map(|name| format!("RuntimeClass {name}"))),
        has_muster_class: class_of("muster").is_some(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn kata_deploy_is_found_by_its_daemon_set_or_its_classes() {
        let class = |manager| {
            json!({"items": [{"metadata": {"name": "k", "labels": {MANAGED_BY: manager}}}]}).to_string()
        };
        let daemon_set = r#"{"items": [{"metadata": {"name": "kata-deploy", "namespace": "n"}}]}"#;
        for (classes, daemon_sets, object, has_muster_class) in [
            (class("muster"), r#"{"items": []}"#, None, true),
            (class("muster"), daemon_set, Some("DaemonSet n/kata-deploy"), true),
            (class("kata-deploy"), "", Some("RuntimeClass k"), false),
            (class("Helm"), r#"{"items": null}"#, None, false),
            ("[3]".into(), "<html>", None, false),
        ] {
            let expected = Traces { object: object.map(Into::into), has_muster_class };
            assert_eq!(traces(classes.as_bytes(), daemon_sets.as_bytes()), expected);
        }
    }
}
