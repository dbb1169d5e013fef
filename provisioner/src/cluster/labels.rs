//! The labels and taints of each Node. Those that `cluster.toml` had and has no longer are removed once.

use super::record::{LabelsAndTaints, Record};
use crate::config::checked::{Config, MachineConfig};
use muster_protocol::grant::Action;
use muster_protocol::manifest::{GPU_LABEL, SANDBOX_LABEL};

/// The labels and taints that each Node should have. Only those that `has_kata` or `has_gpu` is true for get the labels for it.
pub fn of_nodes(
    config: &Config,
    has_kata: impl Fn(&MachineConfig) -> bool,
    has_gpu: impl Fn(&MachineConfig) -> bool,
) -> Vec<LabelsAndTaints> {
    let nodes = config.machines.iter().map(|machine| {
        let runs_sandboxes = config.kata_of(machine).is_some() && has_kata(machine);
        let found = [(SANDBOX_LABEL, runs_sandboxes), (GPU_LABEL, has_gpu(machine))];
        // Whoever wants no device plugin on a node gives the label another value.
        let is_declared = |name: &str| machine.labels.iter().any(|(declared, _)| declared == name);
        let found = found.into_iter().filter(|((name, _), is_there)| *is_there && !is_declared(name));
        let found = found.map(|((name, value), _)| (name.to_owned(), value.to_owned()));
        LabelsAndTaints {
            node: machine.name.clone(),
            labels: machine.labels.iter().cloned().chain(found).collect(),
            taints: machine.taints.clone(),
        }
    });
    nodes.collect()
}

/// Remembers the labels and taints that the old configuration had and the new one lacks. One with another value replaces the
/// old one by itself.
pub fn note_dropped(record: &mut Record, old: &[LabelsAndTaints], new: &[LabelsAndTaints]) {
    let earlier = std::mem::take(&mut record.dropped);
    for node in new {
        let had = || old.iter().chain(&earlier).filter(|entry| entry.node == node.node);
        let is_label_gone = |(key, _): &&(String, String)| node.labels.iter().all(|(other, _)| other != key);
        let is_taint_gone =
            |taint: &&String| node.taints.iter().all(|other| taint_key(other) != taint_key(taint));
        let mut labels: Vec<_> =
            had().flat_map(|entry| &entry.labels).filter(is_label_gone).cloned().collect();
        let mut taints: Vec<_> =
            had().flat_map(|entry| &entry.taints).filter(is_taint_gone).cloned().collect();
        labels.sort();
        labels.dedup();
        taints.sort();
        taints.dedup();
        if !labels.is_empty() || !taints.is_empty() {
            record.dropped.push(LabelsAndTaints { node: node.node.clone(), labels, taints });
        }
    }
}

/// `key` of `key=value:Effect`.
pub fn taint_key(taint: &str) -> &str {
    taint.split(['=', ':']).next().unwrap_or_default()
}

/// A command was done: what it removed is no longer remembered.
pub fn note_removed(record: &mut Record, action: &Action) {
    let Action::Label { node, old_labels, old_taints, .. } = action else { return };
    for entry in record.dropped.iter_mut().filter(|entry| entry.node == *node) {
        entry.labels.retain(|label| !old_labels.contains(label));
        entry.taints.retain(|taint| !old_taints.contains(taint));
    }
    record.dropped.retain(|entry| !entry.labels.is_empty() || !entry.taints.is_empty());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_with(labels: &[(&str, &str)], taints: &[&str]) -> LabelsAndTaints {
        LabelsAndTaints {
            node: "gpu".parse().unwrap(),
            labels: labels.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect(),
            taints: taints.iter().map(|taint| (*taint).into()).collect(),
        }
    }

    #[test]
    fn what_the_new_file_lacks_is_remembered_until_it_is_removed_or_declared_again() {
        let old = node_with(&[("a", "1"), ("class", "old")], &["b:NoExecute", "gpu=present:NoSchedule"]);
        let new = node_with(&[("class", "new")], &["gpu=present:NoExecute"]);
        let mut record = Record::default();
        note_dropped(&mut record, std::slice::from_ref(&old), std::slice::from_ref(&new));
        let gone = node_with(&[("a", "1")], &["b:NoExecute"]);
        assert_eq!(record.dropped, std::slice::from_ref(&gone), "the others have a new value");
        note_dropped(&mut record, std::slice::from_ref(&new), std::slice::from_ref(&new));
        assert_eq!(record.dropped, std::slice::from_ref(&gone), "another file does not end it");

        let mut again = record.clone();
        note_dropped(&mut again, &[], &[node_with(&[("a", "2")], &["b:NoExecute"])]);
        assert_eq!(again.dropped, [], "both are declared again");
        again.clone_from(&record);
        note_dropped(&mut again, &[new], &[]);
        assert_eq!(again.dropped, [], "the machine is no longer declared");

        let LabelsAndTaints { node, labels: old_labels, taints: old_taints } = gone;
        let (labels, taints) = (vec![], vec![]);
        note_removed(&mut record, &Action::Label { node, labels, taints, old_labels, old_taints });
        assert_eq!(record.dropped, []);
    }
}
