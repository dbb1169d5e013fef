//! Looks for a firewall on this host that drops the packets of machines. It is only a warning, because rules
//! can say more than is read here.

use super::Finding;
use crate::host_network::lan::Lan;
use serde_json::Value;
use std::process::{Command, Stdio};

const CHECK: &str = "firewall";

/// Machines may send to any of this host's ports in the LAN.
pub(super) fn check(lan: &Lan) -> Finding {
    let listed = Command::new("nft").args(["-j", "list", "ruleset"]).stdin(Stdio::null()).output();
    let rules = listed.ok().filter(|output| output.status.success());
    match rules.and_then(|output| serde_json::from_slice(&output.stdout).ok()) {
        Some(rules) => {
            let mut findings = lan.ports().map(|port| judge(&port.name, &rules));
            findings.find(|finding| finding.next.is_some()).unwrap_or_else(|| judge(&lan.interface, &rules))
        }
        None => Finding::warning(
            CHECK,
            "not checked: `nft` is missing, or is not allowed to list the rules",
            "if this host has a firewall, allow everything from the machines; as root and with nftables installed, `muster doctor` checks that",
        ),
    }
}

fn judge(interface: &str, rules: &Value) -> Finding {
    let items = |kind: &'static str| {
        rules["nftables"].as_array().into_iter().flatten().filter_map(move |item| item.get(kind))
    };
    let same = |chain: &Value, rule: &Value| {
        ["family", "table"].iter().all(|key| chain[key] == rule[key]) && chain["name"] == rule["chain"]
    };
    let drops = |chain: &Value| {
        let last = items("rule").rfind(|rule| same(chain, rule));
        chain["policy"] == "drop" || last.is_some_and(refuses_all)
    };
    let closed = items("chain").any(|chain| chain["hook"] == "input" && drops(chain));
    if !closed {
        return Finding::ok(CHECK, "no rule drops incoming packets by default");
    }
    if items("rule").any(|rule| accepts_all_of(interface, rule)) {
        return Finding::ok(CHECK, format!("allows all traffic on {interface}"));
    }
    Finding::warning(
        CHECK,
        "incoming packets are dropped by default, which may block the machines",
        format!(
            "allow all traffic from the machines, such as with `ufw allow in on {interface}` or `firewall-cmd --zone=trusted --change-interface={interface}`, and again with `--permanent` to keep the rule"
        ),
    )
}

/// Counters and log statements do not decide anything.
fn deciding(rule: &Value) -> Vec<&Value> {
    let all = rule["expr"].as_array().into_iter().flatten();
    all.filter(|part| part.get("counter").is_none() && part.get("log").is_none()).collect()
}

fn refuses_all(rule: &Value) -> bool {
    matches!(&*deciding(rule), [only] if only.get("drop").is_some() || only.get("reject").is_some())
}

fn accepts_all_of(interface: &str, rule: &Value) -> bool {
    let parts = deciding(rule);
    let [matched, verdict] = &*parts else { return false };
    let key = &matched["match"]["left"]["meta"]["key"];
    let input = key == "iifname" || key == "iif";
    let is_this = matched["match"]["op"] == "==" && matched["match"]["right"] == interface;
    input && is_this && verdict.get("accept").is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Level;
    use serde_json::json;

    fn rules(policy: &str, expressions: &[Value]) -> Value {
        let chain = json!({"chain": {"family": "inet", "table": "f", "name": "in", "hook": "input", "policy": policy}});
        let rule =
            |expr: &Value| json!({"rule": {"family": "inet", "table": "f", "chain": "in", "expr": expr}});
        let items: Vec<Value> = std::iter::once(chain).chain(expressions.iter().map(rule)).collect();
        json!({ "nftables": items })
    }

    #[test]
    fn only_a_closed_firewall_without_a_rule_for_the_interface_is_a_warning() {
        let ssh = json!([{"match": {"left": {"payload": {"protocol": "tcp", "field": "dport"}}, "right": 22}}, {"accept": null}]);
        let eth0 = json!([{"match": {"op": "==", "left": {"meta": {"key": "iifname"}}, "right": "eth0"}}, {"counter": {}}, {"accept": null}]);
        let mut others = eth0.clone();
        others[0]["match"]["op"] = "!=".into();
        let reject = json!([{"counter": {}}, {"reject": {"type": "icmpx"}}]);
        for (rules, expected) in [
            (json!({"nftables": []}), Level::Ok),
            (json!("odd"), Level::Ok),
            (rules("accept", std::slice::from_ref(&ssh)), Level::Ok),
            (rules("drop", std::slice::from_ref(&ssh)), Level::Warning),
            (rules("accept", &[ssh.clone(), reject.clone()]), Level::Warning),
            (rules("accept", &[ssh.clone(), eth0.clone(), reject]), Level::Ok),
            (rules("drop", &[ssh, eth0]), Level::Ok),
            (rules("drop", &[others]), Level::Warning),
        ] {
            assert_eq!(judge("eth0", &rules).result, expected, "{rules}");
        }
    }
}
