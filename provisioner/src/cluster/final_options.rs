//! The options of k3s that a cluster keeps for good. A server cannot join if it has other values than the running ones
//! (k3s: `CriticalControlArgs`). docs/configuration.md lists them under "Choices that are final".

use crate::config::checked::{Config, Topology};
use muster_protocol::k3s::plain;

/// Each with k3s's default.
const OPTIONS: &[(&str, &str)] = &[
    ("cluster-cidr", "10.42.0.0/16"),
    ("service-cidr", "10.43.0.0/16"),
    // Its default depends on `service-cidr`.
    ("cluster-dns", ""),
    ("cluster-domain", "cluster.local"),
    ("disable-cloud-controller", "false"),
    ("disable-helm-controller", "false"),
    ("disable-network-policy", "false"),
    ("secrets-encryption-provider", "aescbc"),
    ("embedded-registry", "false"),
    ("supervisor-metrics", "false"),
    ("flannel-backend", "vxlan"),
    ("flannel-ipv6-masq", "false"),
    ("flannel-external-ip", "false"),
    ("egress-selector-mode", "agent"),
];
/// The only entry of `disable` that is final.
const SERVICE_LB: &str = "servicelb";

/// One refusal for each of these options that `new` changes.
pub(super) fn refusals(old: &Config, new: &Config) -> Vec<String> {
    let mut changed = Vec::new();
    for (key, default) in OPTIONS {
        let was = value(old, key);
        if was.as_deref().unwrap_or(default) != value(new, key).as_deref().unwrap_or(default) {
            let undo = was.map_or_else(|| "remove it".into(), |was| format!("set it back to `{was}`"));
            changed.push((*key, undo));
        }
    }
    // k3s compares it only when a server joins.
    let has_peers = [old, new].iter().any(|config| config.topology == Topology::Ha);
    if has_peers && old.disables(SERVICE_LB) != new.disables(SERVICE_LB) {
        let undo = if old.disables(SERVICE_LB) { "add `servicelb` again" } else { "remove `servicelb`" };
        changed.push(("disable = servicelb", undo.into()));
    }
    let refusal = |(key, undo)| {
        format!(
            "`{key}` in [k3s] extra must be the same on all servers, so it cannot change in a running \
             cluster\nhint: {undo}; only a new cluster can change it (see \"Choices that are final\" in \
             docs/configuration.md)"
        )
    };
    changed.into_iter().map(refusal).collect()
}

fn value(config: &Config, key: &str) -> Option<String> {
    let all = config.k3s.extra.iter().filter(|(known, _)| plain(known) == key);
    let values: Vec<&str> = all.flat_map(|(_, values)| values).map(String::as_str).collect();
    (!values.is_empty()).then(|| values.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_protocol::k3s::options;
    use std::collections::BTreeSet;

    fn with(extra: &[(&str, &str)]) -> Config {
        let mut config =
            crate::config::parse("t", include_str!("../../tests/fixtures/config/sound.toml")).unwrap();
        config.topology = Topology::Ha;
        config.k3s.extra =
            extra.iter().map(|(key, value)| (key.to_string(), vec![value.to_string()])).collect();
        config
    }

    #[test]
    fn the_docs_list_exactly_the_options_that_are_refused() {
        let (_, section) = include_str!("../../../docs/configuration.md")
            .split_once("\n## Choices that are final\n")
            .unwrap();
        let rows = section.split("\n## ").next().unwrap().lines().filter_map(|line| line.split('|').nth(1));
        let listed: BTreeSet<&str> = rows.flat_map(|keys| keys.split('`').skip(1).step_by(2)).collect();
        let unchanged = with(&[]);
        let is_final = |key: &&str| !refusals(&unchanged, &with(&[(key, SERVICE_LB)])).is_empty();
        let refused: BTreeSet<&str> = options::names().filter(is_final).collect();
        assert_eq!(refused.len(), OPTIONS.len() + 1);
        // `edits::refusals` has these.
        let others = BTreeSet::from([SERVICE_LB, "name", "role", "address", "version"]);
        assert_eq!(listed, &refused | &others);
    }

    #[test]
    fn only_another_meaning_is_refused_and_the_hint_undoes_it() {
        let none = ("debug", "true");
        for (old, new, hint) in [
            (none, ("flannel-backend", "vxlan"), None),
            (("embedded-registry", "false"), none, None),
            (none, ("disable", "traefik"), None),
            (("disable", "servicelb"), ("disable", "traefik,servicelb"), None),
            (none, ("disable", "traefik,servicelb"), Some("remove `servicelb`")),
            (("disable+", "servicelb"), none, Some("add `servicelb` again")),
            (none, ("flannel-backend", "none"), Some("remove it")),
            (("cluster-cidr", "10.52.0.0/16"), none, Some("set it back to `10.52.0.0/16`")),
        ] {
            let refused = refusals(&with(&[old]), &with(&[new])).concat();
            let said = refused.split_once("\nhint: ").and_then(|(_, hint)| hint.split(';').next());
            assert_eq!(said, hint, "{old:?} to {new:?}");
        }
    }

    #[test]
    fn the_only_server_may_switch_service_lb() {
        let single = |config: Config| Config { topology: Topology::Single, ..config };
        let without = with(&[("disable", SERVICE_LB)]);
        assert_eq!(refusals(&single(with(&[])), &single(without.clone())), [""; 0]);
        assert_eq!(refusals(&single(with(&[])), &without).len(), 1, "not while others join");
    }
}
