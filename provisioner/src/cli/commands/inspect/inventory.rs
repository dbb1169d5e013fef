//! `muster inventory`: prints the machines as an inventory for Ansible, even if
//! provisioner and agents are down.
//!
//! Ansible runs templates that it finds in variables. So every string from a machine is marked as unsafe, and
//! names of groups and hosts have only harmless letters.

use crate::api::status::{ClusterStatus, MachinePart};
use crate::cli::clients::credential::Credential;
use crate::cli::clients::provisioner::find_machine;
use crate::cli::clock::now_unix_ms;
use crate::cli::operations::read_status::{self, Timeouts};
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use clap::Args;
use muster_protocol::ids::{NodeName, Role};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Ansible waits for the answer, so this takes two seconds at most.
const TIMEOUTS: Timeouts = Timeouts {
    provisioner: Duration::from_secs(1),
    lan: &[Duration::from_millis(250), Duration::from_millis(500)],
};

#[derive(Debug, Args)]
pub(crate) struct InventoryArgs {
    /// Print every group and host; this is the default
    #[arg(long, conflicts_with = "host")]
    list: bool,
    /// Print the variables of one host
    #[arg(long, value_name = "NAME")]
    host: Option<NodeName>,
}

pub(crate) fn run(common: &Common, args: &InventoryArgs) -> Result<(), Failure> {
    let (status, now) = (newest(common)?, now_unix_ms());
    Ok(print::json(&match &args.host {
        Some(name) => vars(find_machine(&status.machines, name)?, now),
        None => inventory(&status, now),
    })?)
}

/// Asks the provisioner, then the LAN. If nobody answers, uses the last status.
fn newest(common: &Common) -> Result<ClusterStatus, Failure> {
    let answer = read_status::read_brief_status(common, &TIMEOUTS);
    let nobody = match &answer {
        Ok(status) => status.is_silent(),
        Err(failure) => failure.is_transient(),
    };
    match Credential::load(common)?.last_status().filter(|_| nobody) {
        Some(last) => {
            print::note("neither the provisioner nor the agents answer: this is the last known state");
            Ok(last)
        }
        None => answer,
    }
}

fn inventory(status: &ClusterStatus, now_unix_ms: u64) -> Value {
    let always = ["muster", "server", "agent"].map(|group| (group.to_string(), Vec::new()));
    let mut groups = BTreeMap::<String, Vec<&str>>::from(always);
    let mut hostvars = Map::new();
    // A host's name cannot be marked as unsafe, so it must be valid.
    for machine in status.machines.iter().filter(|machine| machine.name.parse::<NodeName>().is_ok()) {
        for group in groups_of(machine) {
            groups.entry(group).or_default().push(&machine.name);
        }
        hostvars.insert(machine.name.clone(), vars(machine, now_unix_ms));
    }
    let mut inventory: Map<String, Value> =
        groups.into_iter().map(|(group, hosts)| (group, json!({ "hosts": hosts }))).collect();
    // Variables of the group, so that `group_vars` can name another user. Ansible puts its modules into the
    // home directory, but on a node that Muster has installed only /var can be written.
    inventory["muster"]["vars"] = json!({ "ansible_user": "root", "ansible_remote_tmp": "/var/tmp" });
    inventory.insert("k3s_cluster".into(), json!({ "children": ["server", "agent"] }));
    inventory.insert("_meta".into(), json!({ "hostvars": hostvars }));
    inventory.into()
}

fn groups_of(machine: &MachinePart) -> Vec<String> {
    let mut groups = vec!["muster".to_string()];
    // The names that k3s-ansible uses.
    if machine.has_role(Role::Server) {
        groups.push("server".into());
    } else if machine.has_role(Role::Worker) {
        groups.push("agent".into());
    }
    let (role, state) = (machine.role.as_ref().map(ToString::to_string), machine.state.to_string());
    let kinds = [
        ("role", role.as_ref()),
        ("class", class(machine)),
        ("arch", machine.architecture.as_ref()),
        ("state", Some(&state)),
    ];
    for (kind, word) in kinds {
        let harmless = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
        groups.extend(word.map(|word| format!("{kind}_{}", word.chars().map(harmless).collect::<String>())));
    }
    groups
}

fn class(machine: &MachinePart) -> Option<&String> {
    machine.class.declared.as_ref().or(machine.class.detected.as_ref())
}

/// Unknown values are null, so that a playbook can use every variable without checking that it is defined.
fn vars(machine: &MachinePart, now_unix_ms: u64) -> Value {
    let marked = |text: &String| json!({ "__ansible_unsafe": text });
    let maybe = |text: Option<&String>| text.map(marked);
    let list = |texts: &[String]| texts.iter().map(marked).collect::<Vec<_>>();
    let seen = machine.last_seen_unix_ms.map(|at| now_unix_ms.saturating_sub(at) / 1000);
    let mut vars = json!({
        "muster_state": marked(&machine.state.to_string()),
        "muster_reasons": list(&machine.reasons),
        "muster_role": maybe(machine.role.as_ref().map(ToString::to_string).as_ref()),
        "muster_class": maybe(class(machine)),
        "muster_architecture": maybe(machine.architecture.as_ref()),
        "muster_key": maybe(machine.key.as_ref()),
        "muster_taints": list(&machine.taints),
        "muster_agent_version": maybe(machine.versions.agent.as_ref()),
        "muster_k3s_version": maybe(machine.versions.k3s.as_ref()),
        "muster_kata_version": maybe(machine.versions.kata.as_ref()),
        "muster_seen_seconds_ago": seen,
    });
    if let Some(address) = &machine.address {
        vars["ansible_host"] = marked(address);
    }
    vars
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::{ClassFit, ClassPart, Versions};

    fn machine(name: &str, role: &'static str, class: &str, state: &str) -> MachinePart {
        MachinePart {
            name: name.into(),
            role: Some(role.into()),
            class: ClassPart { declared: Some(class.into()), ..ClassPart::default() },
            state: state.into(),
            ..MachinePart::default()
        }
    }

    fn status(machines: Vec<MachinePart>) -> ClusterStatus {
        ClusterStatus { machines, ..ClusterStatus::default() }
    }

    #[test]
    fn machines_are_in_groups_by_what_they_are() {
        let mut one = machine("mini-pc-1", "server", "mini-pc", "ready");
        one.architecture = Some("x86_64".into());
        let two = machine("dgx-spark-1", "worker", "dgx-spark", "unseen");
        let inventory = inventory(&status(vec![one, two]), 0);
        let hosts = |group: &str| inventory[group]["hosts"].clone();
        assert_eq!(hosts("muster"), json!(["mini-pc-1", "dgx-spark-1"]));
        for group in ["server", "role_server", "class_mini_pc", "arch_x86_64", "state_ready"] {
            assert_eq!(hosts(group), json!(["mini-pc-1"]), "{group}");
        }
        for group in ["agent", "role_worker", "class_dgx_spark", "state_unseen"] {
            assert_eq!(hosts(group), json!(["dgx-spark-1"]), "{group}");
        }
        assert_eq!(inventory["muster"]["vars"]["ansible_user"], "root");
        assert_eq!(inventory["k3s_cluster"], json!({ "children": ["server", "agent"] }));
    }

    #[test]
    fn variables_tell_what_is_known_and_null_for_the_rest() {
        let mut one = machine("mini-pc-1", "server", "mini-pc", "silent");
        one.address = Some("10.77.0.11".into());
        one.versions = Versions { k3s: Some("v1.36.3+k3s1".into()), ..Versions::default() };
        one.last_seen_unix_ms = Some(5_000);
        let inventory = inventory(&status(vec![one, machine("two", "worker", "generic", "unseen")]), 65_999);
        let vars = &inventory["_meta"]["hostvars"];
        let first = &vars["mini-pc-1"];
        assert_eq!(first["ansible_host"]["__ansible_unsafe"], "10.77.0.11");
        assert_eq!(first["muster_k3s_version"]["__ansible_unsafe"], "v1.36.3+k3s1");
        assert_eq!(first["muster_seen_seconds_ago"], 60);
        assert!(vars["two"].get("ansible_host").is_none());
        assert!(vars["two"].get("muster_key").is_some_and(Value::is_null));
    }

    /// Whatever a machine sends: outside of `__ansible_unsafe` there are only our own
    /// words and harmless names.
    #[test]
    fn nothing_from_outside_arrives_as_a_template() {
        let hostile =
            ["{{ lookup('pipe', 'id') }}", "\"}, \"x\": {", "{% raw %}\u{202e}\0\n", "../{{x}}", ""];
        for text in hostile.map(String::from).into_iter().chain(["{{".repeat(32 << 10)]) {
            let words = || Some(text.clone());
            let machine = |name: &str| MachinePart {
                name: name.into(),
                role: serde_json::from_value(json!(text)).unwrap(),
                class: ClassPart { declared: words(), detected: words(), fit: words().map(ClassFit::Other) },
                architecture: words(),
                address: words(),
                state: text.as_str().into(),
                reasons: vec![text.clone()],
                key: words(),
                taints: vec![text.clone()],
                versions: Versions { agent: words(), kernel: words(), k3s: words(), kata: words() },
                ..MachinePart::default()
            };
            let inventory = inventory(&status(vec![machine("one"), machine(&text)]), 0);
            let hostvars = inventory["_meta"]["hostvars"].as_object().unwrap();
            assert_eq!(hostvars.keys().collect::<Vec<_>>(), ["one"], "no host has such a name");
            assert_eq!(hostvars["one"]["muster_reasons"][0]["__ansible_unsafe"], text.as_str());
            harmless(&inventory);
        }
    }

    fn harmless(value: &Value) {
        let plain = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || "_-/".contains(c));
        match value {
            Value::Object(map) if map.keys().eq(["__ansible_unsafe"]) => {}
            Value::Object(map) => map.iter().for_each(|(key, value)| {
                assert!(plain(key), "{key}");
                harmless(value);
            }),
            Value::Array(list) => list.iter().for_each(harmless),
            Value::String(text) => assert!(plain(text), "{text}"),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
}
