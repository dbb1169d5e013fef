//! Removes secrets from `cluster.toml`: only the values of harmless keys stay, and no comments.

use super::redact::GONE;
use toml::{Table, Value};

/// Sections and their harmless keys. All other keys lose their values.
const HARMLESS: &[(&str, &[&str])] = &[
    ("cluster", &["name", "topology"]),
    ("provisioner", &["interface", "dhcp", "user", "api_port", "http_port", "clock"]),
    ("network", &["gateway", "dns", "ntp"]),
    ("node", &["sysctls", "modules"]),
    ("k3s", &["version", "registration", "move_vip", "fast_failover"]),
    ("kata", &["version", "require"]),
    ("hardware", &["class", "vendor", "product"]),
    (
        "machine",
        &[
            "name",
            "class",
            "role",
            "mac",
            "serial",
            "address",
            "disk",
            "install",
            "os",
            "sandbox",
            "taints",
            "quirks",
            "data_disks",
        ],
    ),
];

/// `None` if the text is not valid TOML.
pub fn without_secrets(text: &str) -> Option<String> {
    let mut file: Table = text.parse().ok()?;
    for (section, value) in &mut file {
        let harmless = HARMLESS.iter().find(|(name, _)| name == section).map_or(&[][..], |(_, keys)| *keys);
        clean(harmless, value);
    }
    toml::to_string(&file).ok()
}

fn clean(harmless: &[&str], value: &mut Value) {
    match value {
        Value::Array(items) if items.iter().all(Value::is_table) => {
            items.iter_mut().for_each(|item| clean(harmless, item));
        }
        Value::Table(table) => {
            for (key, value) in table.iter_mut().filter(|(key, _)| !harmless.contains(&key.as_str())) {
                match value {
                    // It helps to know which options are set, but their values may be passwords.
                    Value::Table(inner) if key == "extra" => {
                        inner.iter_mut().for_each(|(_, value)| *value = GONE.into());
                    }
                    other => *other = GONE.into(),
                }
            }
        }
        other => *other = GONE.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_keys_stay_and_all_others_lose_their_value() {
        let text = r#"
            top = "hidden-1"
            [cluster] # hidden-2
            name = "home"
            [k3s]
            version = "v1"
            extra = { datastore-endpoint = "hidden-3", node-label = ["hidden-4"] }
            later = "hidden-5"
            [ssh]
            authorized_keys = ["hidden-6"]
            [[machine]]
            name = "one"
            labels = { a = "hidden-7" }
        "#;
        let clean = without_secrets(text).unwrap();
        assert!(!clean.contains("hidden"), "{clean}");
        for kept in ["\"home\"", "\"v1\"", "datastore-endpoint", "later", "\"one\""] {
            assert!(clean.contains(kept), "{kept}: {clean}");
        }
        assert_eq!(without_secrets("password = hidden"), None);
    }

    #[test]
    fn the_example_keeps_its_machines() {
        let example = include_str!("../../../examples/cluster.toml");
        let clean = without_secrets(example).unwrap();
        assert_eq!(clean.matches("[[machine]]").count(), example.matches("\n[[machine]]").count());
    }
}
