//! Reads config.yaml and the command line ([`Written`]), and works out what they mean ([`Settings`]).
//!
//! As in k3s, a server skips an unknown key with a warning, and an agent fails.

use crate::base::keys::{BOOLEAN, BOTH, CRITICAL, SERVER_ONLY, has};
use crate::base::yaml;
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub const UNKNOWN_FLAG: &str = "flag provided but not defined: -";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Server,
    Agent,
}

/// Keys with their values in order. A later entry replaces an earlier one of the same key.
pub type Written = BTreeMap<String, Vec<String>>;

/// The settings of one start.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub cluster_init: bool,
    pub cluster_reset: bool,
    pub restore_path: Option<String>,
    pub etcd_s3: bool,
    /// The token is in `token` or `K3S_TOKEN`, and not only in `token-file`.
    pub has_inline_token: bool,
    pub server: Option<String>,
    pub token: Option<String>,
    pub agent_token: Option<String>,
    pub node_name: Option<String>,
    pub node_ip: Option<String>,
    pub tls_san: Vec<String>,
    pub node_label: Vec<String>,
    pub node_taint: Vec<String>,
    pub port: u16,
    pub balancer_port: u16,
    pub kubeconfig_mode: u32,
    pub datastore_endpoint: Option<String>,
    /// `KEY=VALUE` for etcd's own configuration.
    pub etcd_arg: Vec<String>,
    /// Options for the programs of Kubernetes, by the program's name.
    pub program_arg: BTreeMap<String, Vec<String>>,
    /// The settings that must be equal on all servers (CriticalControlArgs).
    pub critical: BTreeMap<String, String>,
}

/// Reads config.yaml, then config.yaml.d/*.yaml by name. Later files win.
pub fn read_files(main: &Path) -> Result<Written> {
    let mut files = vec![main.to_path_buf()];
    let mut extra: Vec<PathBuf> = std::fs::read_dir(main.with_extension("yaml.d"))
        .map(|dir| dir.flatten().map(|entry| entry.path()).collect())
        .unwrap_or_default();
    extra.retain(|p| p.extension().is_some_and(|e| e == "yaml" || e == "yml"));
    extra.sort();
    files.extend(extra);
    let mut written = Written::new();
    for file in files {
        let text = match std::fs::read_to_string(&file) {
            Ok(text) => text,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => continue,
            Err(e) => bail!("failed to read {}: {e}", file.display()),
        };
        merge_file(&mut written, &text).with_context(|| format!("failed to parse {}", file.display()))?;
    }
    Ok(written)
}

fn merge_file(written: &mut Written, text: &str) -> Result<()> {
    for doc in yaml::documents(text)? {
        let Value::Object(map) = doc else { bail!("it is not a mapping") };
        for (key, value) in map {
            let items = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice);
            let values: Vec<String> =
                items.iter().map(plain).collect::<Option<_>>().context("a value is nested")?;
            match key.strip_suffix('+') {
                Some(key) => written.entry(key.to_owned()).or_default().extend(values),
                None => drop(written.insert(key, values)),
            }
        }
    }
    Ok(())
}

fn plain(value: &Value) -> Option<String> {
    match value {
        Value::Null => Some(String::new()),
        Value::Bool(b) => Some(b.to_string()),
        Value::Number(n) => Some(n.to_string()),
        Value::String(text) => Some(text.clone()),
        Value::Array(_) | Value::Object(_) => None,
    }
}

/// Reads the command line. Its flags win over the files, and a repeated flag is a list.
pub fn read_flags(args: &[String]) -> Result<Written> {
    let mut written = Written::new();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let Some(flag) = arg.strip_prefix('-').map(|a| a.strip_prefix('-').unwrap_or(a)) else {
            bail!("{UNKNOWN_FLAG}{arg}");
        };
        let (key, value) = match flag.split_once('=') {
            Some((key, value)) => (key, Some(value.to_owned())),
            None => (flag, None),
        };
        let value = match value {
            Some(value) => value,
            None if has(BOOLEAN, key) => "true".to_owned(),
            None => args.next().cloned().with_context(|| format!("flag needs an argument: -{key}"))?,
        };
        written.entry(key.to_owned()).or_default().push(value);
    }
    Ok(written)
}

/// Removes the keys that a server does not know, and returns them for a warning. For an agent they are an error.
pub fn check_keys(written: &mut Written, role: Role) -> Result<Vec<String>> {
    let known = |key: &str| has(BOTH, key) || (role == Role::Server && has(SERVER_ONLY, key));
    let foreign: Vec<String> = written.keys().filter(|key| !known(key)).cloned().collect();
    match (role, foreign.first()) {
        (Role::Agent, Some(key)) => bail!("{UNKNOWN_FLAG}{key}"),
        (Role::Agent | Role::Server, _) => {
            written.retain(|key, _| known(key));
            Ok(foreign)
        }
    }
}

impl Settings {
    pub fn meant(written: &Written) -> Result<Self> {
        let last = |key: &str| written.get(key).and_then(|v| v.last()).filter(|v| !v.is_empty()).cloned();
        let list = |key: &str| -> Vec<String> {
            let values = written.get(key).cloned().unwrap_or_default();
            values.iter().flat_map(|v| v.split(',')).filter(|v| !v.is_empty()).map(str::to_owned).collect()
        };
        let truth = |key: &str| match last(key).as_deref() {
            None | Some("false" | "0") => Ok(false),
            Some("true" | "1") => Ok(true),
            Some(value) => bail!("invalid boolean value {value:?} for -{key}"),
        };
        let secret = |key: &str| match (last(key), last(&format!("{key}-file"))) {
            (token, None) => Ok(token),
            // As in k3s, the file wins.
            (_, Some(file)) => match std::fs::read_to_string(&file) {
                Ok(text) => Ok(Some(text.trim().to_owned())),
                Err(e) => bail!("failed to read token file {file}: {e}"),
            },
        };
        let mut critical: BTreeMap<String, String> = CRITICAL
            .iter()
            .map(|(key, default)| ((*key).to_owned(), last(key).unwrap_or_else(|| (*default).to_owned())))
            .collect();
        critical
            .insert("disable-servicelb".into(), list("disable").contains(&"servicelb".into()).to_string());
        Ok(Self {
            cluster_init: truth("cluster-init")?,
            cluster_reset: truth("cluster-reset")?,
            restore_path: last("cluster-reset-restore-path"),
            etcd_s3: truth("etcd-s3")?,
            has_inline_token: last("token").is_some(),
            server: last("server"),
            token: secret("token")?,
            agent_token: secret("agent-token")?,
            node_name: last("node-name"),
            node_ip: list("node-ip").into_iter().next(),
            tls_san: list("tls-san"),
            node_label: list("node-label"),
            node_taint: list("node-taint"),
            port: last("https-listen-port").and_then(|p| p.parse().ok()).unwrap_or(6443),
            balancer_port: last("lb-server-port").and_then(|p| p.parse().ok()).unwrap_or(6444),
            kubeconfig_mode: last("write-kubeconfig-mode")
                .and_then(|m| u32::from_str_radix(m.trim_start_matches("0o"), 8).ok())
                .unwrap_or(0o600),
            datastore_endpoint: last("datastore-endpoint"),
            etcd_arg: list("etcd-arg"),
            program_arg: written
                .iter()
                .filter_map(|(key, values)| Some((key.strip_suffix("-arg")?.to_owned(), values.clone())))
                .collect(),
            critical,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> Written {
        let mut written = Written::new();
        merge_file(&mut written, text).unwrap();
        written
    }

    #[test]
    fn a_later_file_replaces_and_a_plus_appends() {
        let mut written = file("node-label: [a=b]\ntoken: x\n");
        merge_file(&mut written, "node-label+: [c=d]\ntoken: y\n").unwrap();
        let settings = Settings::meant(&written).unwrap();
        assert_eq!(settings.node_label, ["a=b", "c=d"]);
        assert_eq!(settings.token.as_deref(), Some("y"));
    }

    #[test]
    fn a_server_only_key_fails_an_agent_with_the_recorded_text() {
        let why = check_keys(&mut file("cluster-init: true\n"), Role::Agent).unwrap_err();
        let recorded = include_str!("../../fixtures/logs/texts.txt");
        assert!(recorded.contains(&format!("level=fatal msg=\"Error: {why}\"")));
    }

    #[test]
    fn a_server_skips_what_it_does_not_know() {
        let mut written = file("cluster-init: true\nfoo: 1\n");
        assert_eq!(check_keys(&mut written, Role::Server).unwrap(), ["foo"]);
        assert!(Settings::meant(&written).unwrap().cluster_init);
    }

    #[test]
    fn flags_take_their_value_either_way() {
        let args = ["--cluster-init", "--token", "x", "--tls-san=a", "--tls-san", "b"].map(String::from);
        let settings = Settings::meant(&read_flags(&args).unwrap()).unwrap();
        assert!(settings.cluster_init);
        assert_eq!(settings.tls_san, ["a", "b"]);
        assert!(read_flags(&["--token".into()]).is_err());
    }

    #[test]
    fn servicelb_is_the_only_disable_that_must_be_equal() {
        let critical = |text| Settings::meant(&file(text)).unwrap().critical;
        assert_eq!(critical("disable: [traefik]\n"), critical(""));
        assert_ne!(critical("disable: [servicelb]\n"), critical(""));
        assert_ne!(critical("secrets-encryption: true\n"), critical(""));
    }
}
