//! Finds out why pods are still on a node that is being drained. Pure. It only explains: kubectl and the API server decide.

use muster_protocol::hint::Hinted;
use serde::Deserialize;
use std::collections::BTreeMap;

/// More pods than these are only counted.
const NAMED: usize = 3;

/// The pods that a drain has to evict, the worst case first.
#[derive(Debug)]
pub(super) struct Blockers(Vec<Blocker>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Blocker {
    cause: Cause,
    namespace: String,
    pod: String,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    NoController,
    /// The API server refuses to evict a pod that several budgets select.
    SeveralBudgets(Vec<String>),
    Budget(String),
    /// Its containers have ended.
    Finalizers(Vec<String>),
    Terminating {
        grace_s: u64,
    },
    NotEvicted,
}

/// Reads a PodList and a PodDisruptionBudgetList.
pub(super) fn find(pods: &[u8], budgets: &[u8], force: bool) -> Option<Blockers> {
    let items = |json| serde_json::from_slice::<List>(json).ok().map(|list| list.items.unwrap_or_default());
    let budgets = items(budgets)?;
    let blocker = |pod: Object| {
        let cause = cause(&pod, &budgets, force)?;
        Some(Blocker { cause, namespace: pod.metadata.namespace, pod: pod.metadata.name })
    };
    let mut found: Vec<Blocker> = items(pods)?.into_iter().filter_map(blocker).collect();
    found.sort();
    Some(Blockers(found))
}

/// `None` for the pods that a drain leaves alone.
fn cause(pod: &Object, budgets: &[Object], force: bool) -> Option<Cause> {
    let Object { metadata, status, .. } = pod;
    let controller = metadata.owner_references.iter().find(|owner| owner.controller);
    let has_ended = matches!(status.phase.as_str(), "Succeeded" | "Failed");
    // The controller of a static pod is its Node.
    match controller.map(|owner| owner.kind.as_str()) {
        Some("Node") => return None,
        Some("DaemonSet") if !has_ended => return None,
        None if !force && !has_ended => return Some(Cause::NoController),
        Some(_) | None => {}
    }
    match metadata.deletion_grace_period_seconds {
        Some(grace_s) if (has_ended || grace_s == 0) && !metadata.finalizers.is_empty() => {
            return Some(Cause::Finalizers(metadata.finalizers.clone()));
        }
        Some(grace_s) => return Some(Cause::Terminating { grace_s }),
        None if has_ended || status.phase == "Pending" => return Some(Cause::NotEvicted),
        None => {}
    }
    let selects = |budget: &&Object| {
        budget.metadata.namespace == metadata.namespace
            && budget.spec.selector.as_ref().is_some_and(|selector| selector.matches(&metadata.labels))
    };
    Some(match budgets.iter().filter(selects).collect::<Vec<_>>().as_slice() {
        [one] if one.status.disruptions_allowed <= 0 => Cause::Budget(one.metadata.name.clone()),
        [] | [_] => Cause::NotEvicted,
        all => Cause::SeveralBudgets(all.iter().map(|budget| budget.metadata.name.clone()).collect()),
    })
}

impl Blockers {
    /// Whether kubectl gives up at once.
    pub(super) fn is_refusal(&self) -> bool {
        self.0
            .first()
            .is_some_and(|worst| matches!(worst.cause, Cause::NoController | Cause::SeveralBudgets(_)))
    }

    /// One line, with a hint for the worst case. `None` if no pod is left.
    pub(super) fn describe(&self) -> Option<String> {
        let worst = self.0.first()?;
        // kubectl evicts nothing while there is a pod without a controller.
        let is_involved = |it: &&Blocker| worst.cause != Cause::NoController || it.cause == worst.cause;
        let message = first_few(self.0.iter().filter(is_involved).map(|it| it.explain().message), "; ");
        Some(Hinted { message, hint: worst.explain().hint }.one_line())
    }

    pub(super) fn names(&self) -> Option<String> {
        let names = self.0.iter().map(|it| format!("{}/{}", it.namespace, it.pod));
        (!self.0.is_empty()).then(|| first_few(names, ", "))
    }
}

fn first_few(mut all: impl Iterator<Item = String>, separator: &str) -> String {
    let named = all.by_ref().take(NAMED).collect::<Vec<_>>().join(separator);
    match all.count() {
        0 => named,
        more => format!("{named}{separator}and {more} more"),
    }
}

impl Blocker {
    fn explain(&self) -> Hinted {
        let Self { cause, namespace, pod } = self;
        let kubectl = |rest: String| Some(format!("kubectl -n {namespace} {rest}"));
        let (what, hint) = match cause {
            Cause::NoController => (
                "has no controller, so evicting it requires --force".into(),
                kubectl(format!("delete pod {pod}")),
            ),
            Cause::SeveralBudgets(names) => (
                format!(
                    "cannot be evicted, because several PodDisruptionBudgets select it: {}",
                    names.join(", ")
                ),
                kubectl("get pdb".into()),
            ),
            Cause::Budget(name) => (
                format!("is protected by PodDisruptionBudget {namespace}/{name}"),
                kubectl(format!("describe pdb {name}")),
            ),
            Cause::Finalizers(names) => (
                format!("is waiting for its finalizer {}", names.join(", ")),
                kubectl(format!("describe pod {pod}")),
            ),
            Cause::Terminating { grace_s } => {
                (format!("is terminating, with a grace period of {grace_s} s"), None)
            }
            Cause::NotEvicted => ("has not been evicted yet".into(), None),
        };
        Hinted { message: format!("pod {namespace}/{pod} {what}"), hint }
    }
}

#[derive(Deserialize)]
struct List {
    items: Option<Vec<Object>>,
}

/// A pod or a budget.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Object {
    metadata: Metadata,
    spec: Spec,
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    name: String,
    namespace: String,
    labels: BTreeMap<String, String>,
    owner_references: Vec<Owner>,
    finalizers: Vec<String>,
    /// Only set once the object is being deleted.
    deletion_grace_period_seconds: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Owner {
    kind: String,
    controller: bool,
}

#[derive(Default, Deserialize)]
struct Spec {
    /// A budget without one selects no pod, and one with an empty selector selects all.
    selector: Option<Selector>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    phase: String,
    disruptions_allowed: i64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Selector {
    match_labels: BTreeMap<String, String>,
    match_expressions: Vec<Expression>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Expression {
    key: String,
    operator: String,
    values: Vec<String>,
}

impl Selector {
    fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        let holds =
            |Expression { key, operator, values }: &Expression| match (operator.as_str(), labels.get(key)) {
                ("In", Some(value)) => values.contains(value),
                ("NotIn", value) => value.is_none_or(|value| !values.contains(value)),
                ("Exists", Some(_)) | ("DoesNotExist", None) => true,
                _ => false,
            };
        self.match_labels.iter().all(|(key, value)| labels.get(key) == Some(value))
            && self.match_expressions.iter().all(holds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(name: &str, controller: Option<&str>) -> Value {
        let owners = Vec::from_iter(controller.map(|kind| json!({"kind": kind, "controller": true})));
        json!({"metadata": {"namespace": "db", "name": name, "labels": {"app": "x"}, "ownerReferences": owners},
            "status": {"phase": "Running"}})
    }

    fn budget(namespace: &str, selector: &Value) -> Value {
        json!({"metadata": {"namespace": namespace, "name": "b"}, "spec": {"selector": selector},
            "status": {"disruptionsAllowed": 0}})
    }

    fn line(pods: &[Value], budgets: &[Value], force: bool) -> String {
        let list = |items| json!({"items": items}).to_string().into_bytes();
        find(&list(pods), &list(budgets), force).unwrap().describe().unwrap_or_default()
    }

    #[test]
    fn only_a_budget_that_selects_the_pod_is_named() {
        let expression =
            |operator| json!({"matchExpressions": [{"key": "app", "operator": operator, "values": ["x"]}]});
        for (namespace, selector, is_named) in [
            ("db", json!({"matchLabels": {"app": "x"}}), true),
            ("db", json!({"matchLabels": {"app": "y"}}), false),
            ("web", json!({"matchLabels": {"app": "x"}}), false),
            ("db", json!({}), true),
            ("db", Value::Null, false),
            ("db", expression("In"), true),
            ("db", expression("NotIn"), false),
            ("db", expression("Exists"), true),
            ("db", expression("DoesNotExist"), false),
        ] {
            let line = line(&[pod("a", Some("ReplicaSet"))], &[budget(namespace, &selector)], false);
            assert_eq!(line.contains("PodDisruptionBudget db/b (hint: "), is_named, "{selector}: {line}");
        }
    }

    #[test]
    fn each_cause_is_named_with_its_pod() {
        let (owned, all) = (|name| pod(name, Some("ReplicaSet")), [budget("db", &json!({}))]);
        let deleted = |grace_s: u64| {
            let mut pod = owned("a");
            pod["metadata"]["deletionGracePeriodSeconds"] = grace_s.into();
            pod["metadata"]["finalizers"] = json!(["example.com/keep"]);
            pod
        };
        for (pods, force, expected) in [
            (
                vec![owned("a"), pod("z", None)],
                false,
                "pod db/z has no controller, so evicting it requires --force (",
            ),
            (vec![pod("z", None)], true, "pod db/z is protected by"),
            (vec![deleted(330)], false, "pod db/a is terminating, with a grace period of 330 s"),
            (vec![deleted(0)], false, "pod db/a is waiting for its finalizer example.com/keep"),
            (["a", "b", "c", "d", "e"].map(owned).into(), false, "; and 2 more (hint: "),
        ] {
            let line = line(&pods, &all, force);
            assert!(line.contains(expected), "{line}");
        }
        assert_eq!(line(&[pod("a", Some("DaemonSet")), pod("b", Some("Node"))], &all, false), "");
        assert!(line(&[owned("a")], &[all[0].clone(), all[0].clone()], false).contains("several"));
        assert!(find(b"404", b"{}", false).is_none());
    }
}
