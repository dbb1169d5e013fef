//! What Muster asks of `k3s kubectl`, and the parts of the answers that it reads. Both modes of the stand-in must pass, so
//! that the tests in the light mode rest on what real Kubernetes does.

use rig::container::Container;
use serde_json::{Value, json};

const CLASS: &str =
    "apiVersion: node.k8s.io/v1\nkind: RuntimeClass\nmetadata: {name: contract}\nhandler: contract\n";

/// `node` is ready, and is as before afterwards.
pub(crate) fn check(server: &Container, node: &str) {
    let kubectl = |line: &str| server.kubectl(&line.replace("NODE", node).split(' ').collect::<Vec<_>>());
    let must = |line: &str| kubectl(line).unwrap_or_else(|| panic!("kubectl {line} failed"));
    let get = |what: &str| serde_json::from_str::<Value>(&must(&format!("get {what} -o json"))).unwrap();

    let conditions = get("node NODE")["status"]["conditions"].take();
    assert!(
        conditions.as_array().unwrap().iter().any(|one| one["type"] == "Ready" && one["status"] == "True")
    );
    assert!(get("nodes")["items"].as_array().unwrap().iter().any(|one| one["metadata"]["name"] == node));

    must("cordon NODE");
    must("label node NODE --overwrite contract=a");
    must("label node NODE --overwrite contract=b");
    must("taint node NODE --overwrite contract=a:PreferNoSchedule");
    let taint = json!({"key": "contract", "value": "a", "effect": "PreferNoSchedule"});
    let marks = || {
        let node = get("node NODE");
        let is_tainted = node["spec"]["taints"].as_array().is_some_and(|all| all.contains(&taint));
        (node["spec"]["unschedulable"] == true, node["metadata"]["labels"]["contract"].clone(), is_tainted)
    };
    assert_eq!(marks(), (true, json!("b"), true));
    must("uncordon NODE");
    must("label node NODE --overwrite contract-");
    must("taint node NODE --overwrite contract:PreferNoSchedule-");
    assert_eq!(marks(), (false, Value::Null, false));

    for line in ["get node nobody", "cordon nobody", "delete node nobody", "drain nobody --ignore-daemonsets"]
    {
        assert_eq!(kubectl(line), None, "{line}");
    }
    must("delete node nobody --ignore-not-found --timeout=120s");

    for is_new in [true, false] {
        let mut create = server.inside("k3s");
        create.args("kubectl create --field-manager=muster -f -".split(' ')).stdin(rig::child::input(CLASS));
        assert_eq!(create.output().unwrap().status.success(), is_new);
    }
    assert!(get("runtimeclass")["items"].as_array().unwrap().iter().any(|one| one["handler"] == "contract"));
    for _twice in 0..2 {
        let mut apply = server.inside("k3s");
        apply.args("kubectl apply --server-side --force-conflicts --field-manager=muster -f -".split(' '));
        netns::must(apply.stdin(rig::child::input(CLASS)));
    }
    assert_eq!(get("runtimeclass contract")["handler"], "contract");
    must("delete runtimeclass contract");
    assert_eq!(kubectl("get runtimeclass contract"), None);
}
