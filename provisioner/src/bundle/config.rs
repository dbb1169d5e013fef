//! Removes secrets from `cluster.toml`: only the values of harmless keys stay, and no comments.

use super::redact::GONE;
use crate::config::keys::{KEYS, Secrecy, find_key};
use toml::{Table, Value};

/// `None` if the text is not valid TOML.
pub fn without_secrets(text: &str) -> Option<String> {
    let mut file: Table = text.parse().ok()?;
    for (section, value) in &mut file {
        clean(section, value);
    }
    toml::to_string(&file).ok()
}

fn clean(section: &str, value: &mut Value) {
    match value {
        Value::Array(items) if items.iter().all(Value::is_table) => {
            items.iter_mut().for_each(|item| clean(section, item));
        }
        Value::Table(table) => {
            for (name, value) in table {
                let inner = format!("{section}.{name}");
                match (find_key(section, name).map(|key| key.secrecy), value) {
                    (Some(Secrecy::Public), _) => {}
                    (Some(Secrecy::SecretValues), Value::Table(entries)) => {
                        entries.iter_mut().for_each(|(_, value)| *value = GONE.into());
                    }
                    (None, value) if KEYS.iter().any(|key| key.section == inner) => clean(&inner, value),
                    (_, value) => *value = GONE.into(),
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
            data_disks = [{ mount = "/srv/a", passphrase = "hidden-8" }]
            [image]
            kernel = "backports"
            kernel_args = ["hidden-9"]
            [registries."docker.io"]
            username = "hidden-10"
        "#;
        let clean = without_secrets(text).unwrap();
        assert!(!clean.contains("hidden"), "{clean}");
        for kept in ["\"home\"", "\"v1\"", "datastore-endpoint", "later", "/srv/a", "backports", "\"one\""] {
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
