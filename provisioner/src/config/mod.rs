//! Reads `cluster.toml` strictly. First reports all wrong keys and types, and once these are right, all wrong
//! values, each with its place and what to write instead.
//!
//! The file as it is written ([`wire`]) and the configuration that it means ([`checked`]) are two types. The
//! rest of the program sees only the second. docs/configuration.md and examples/cluster.toml show every key.

/// The configuration after every check.
pub mod checked;
/// Adds machines and sets values, and keeps the rest of the file.
pub mod edit;
/// Mistakes in the file, and how they are shown.
pub mod faults;
/// Keeps old identities in the configuration in force.
pub mod held_identities;
/// The name, role and address that a node keeps until it is reinstalled.
pub mod identity;
/// The names that the interfaces of an installed node can have.
mod interface_names;
/// How each key rolls out, what it needs, and whether it is secret.
pub mod keys;
/// What the options of k3s need of a node.
mod needs;
/// Checks the sections of the file.
mod read;
/// Checks the data disks of the machines.
mod read_data_disks;
/// Checks what is passed through to k3s.
pub mod read_extra;
/// Checks what goes into the images.
mod read_image;
/// Checks the proxy and CAs for image pulls.
mod read_image_pulls;
/// Checks the settings for Kata's configuration.
mod read_kata;
/// Checks the machines, and adds the defaults of their class.
mod read_machine;
/// Checks that the nodes have what the options of k3s need.
mod read_needs;
/// Checks addresses and networks.
pub mod read_network;
/// Checks the network files of each node against each other and the rest of the cluster.
mod read_network_context;
/// Checks the files for systemd-networkd.
mod read_network_files;
/// Checks sysctls, kernel modules and files.
pub mod read_node;
/// Checks the registries.
mod read_registry;
/// Checks the SSH keys.
mod read_ssh;
/// Checks the entries of `[[manifests]]`.
mod read_workloads;
/// Reads single values, and collects mistakes.
mod reader;
/// Finds unknown keys, wrong types and missing keys.
mod shape;
/// Text in the encodings that editors write.
pub mod text;
/// The file as it is written.
pub mod wire;

pub use read_machine::default_os;

use checked::Config;
use faults::Faults;
use std::path::{Path, PathBuf};

pub const SYSTEM_FILE: &str = "/etc/muster/cluster.toml";

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read `{}`", path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error(
        "no cluster.toml in this directory or in /etc/muster\nhint: `muster up` and `muster init` create one, and `muster config show` prints an existing cluster's; or specify it with --config FILE or MUSTER_CONFIG"
    )]
    NotFound,
    #[error("{0}")]
    Faulty(#[from] Faults),
}

/// The file that was named, or the first that exists: `./cluster.toml`, `/etc/muster/cluster.toml`.
pub fn find(named: Option<&Path>) -> Result<PathBuf, ConfigError> {
    if let Some(path) = named {
        return Ok(path.to_path_buf());
    }
    ["cluster.toml", SYSTEM_FILE]
        .iter()
        .map(PathBuf::from)
        .find(|path| path.exists())
        .ok_or(ConfigError::NotFound)
}

pub fn load(path: &Path) -> Result<Config, ConfigError> {
    let text = text::read_config(path)
        .map_err(|source| ConfigError::Unreadable { path: path.to_path_buf(), source })?;
    Ok(parse(&path.display().to_string(), &text)?)
}

/// For a file that was never applied.
pub fn load_new(path: &Path) -> Result<Config, ConfigError> {
    Ok(load(path)?.usable(&path.display().to_string(), &[])?)
}

/// Checks a text; `name` is the file's name in messages. Values that only [`Config::usable`] refuses are accepted.
pub fn parse(name: &str, text: &str) -> Result<Config, Faults> {
    let fail = |faults| Faults { file: name.into(), text: text.into(), faults };
    shape::read(text).and_then(|file| read::config(text, &file)).map_err(fail)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    const SOUND: &str = include_str!("../../tests/fixtures/config/sound.toml");

    /// Applies a fixture's change to the valid file.
    fn changed(text: &str, change: &str) -> String {
        let without = |mark: char| -> String {
            let lines = change.lines().filter(|line| !line.starts_with(mark));
            lines.map(|line| format!("{}\n", line.get(2..).unwrap_or_default())).collect()
        };
        let old = without('+');
        assert_eq!(text.matches(&*old).count(), 1, "{old}");
        text.replacen(&*old, &without('-'), 1)
    }

    /// Each fixture makes a change to `sound.toml`, and below it has the expected message. `-` removes a
    /// line, `+` adds one, and a line before them says where. Without a change, the file is empty.
    /// Returns the changed file and the message.
    fn faulty(fixture: &str) -> (String, &str) {
        let (mut text, mut want) = (SOUND.to_owned(), fixture);
        while want.starts_with([' ', '-', '+']) {
            let (change, rest) = want.split_once("\n\n").unwrap();
            (text, want) = (changed(&text, change), rest);
        }
        if want == fixture {
            text.clear();
        }
        (text, want)
    }

    /// `MUSTER_BLESS=1 cargo test` writes the present messages into the fixtures; check the diff.
    #[test]
    fn every_fault_gives_its_expected_message() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/config");
        parse("sound.toml", SOUND).unwrap();
        let mut wrong = Vec::new();
        let entries = fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path());
        let mut fixtures: Vec<PathBuf> =
            entries.filter(|path| path.extension().is_some_and(|ending| ending == "txt")).collect();
        fixtures.sort();
        for path in &fixtures {
            let name = path.with_extension("toml").file_name().unwrap().to_string_lossy().into_owned();
            let fixture = fs::read_to_string(path).unwrap();
            let (text, want) = faulty(&fixture);
            let checked = parse(&name, &text).and_then(|config| config.usable(&name, &[]));
            let said = checked.map_or_else(|faults| faults.to_string(), |_| "it is accepted".into());
            if std::env::var_os("MUSTER_BLESS").is_some() {
                let change = fixture.strip_suffix(want).unwrap();
                fs::write(path, format!("{change}{said}\n")).unwrap();
            } else if want.trim_end() != said {
                wrong.push(format!("{name}: expected\n{want}\ngot\n{said}"));
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
        assert!(fixtures.len() >= 20, "only {} fixtures", fixtures.len());
    }

    /// Earlier releases have accepted these.
    #[test]
    fn what_was_applied_stays_valid() {
        for fixture in [
            include_str!("../../tests/fixtures/config/addresses-of-no-machine.txt"),
            include_str!("../../tests/fixtures/config/extra-wrong-argument.txt"),
            include_str!("../../tests/fixtures/config/invisible-character.txt"),
            include_str!("../../tests/fixtures/config/k3s-networks-that-do-not-fit.txt"),
            include_str!("../../tests/fixtures/config/kata-too-old.txt"),
            include_str!("../../tests/fixtures/config/kata-with-an-old-k3s.txt"),
            include_str!("../../tests/fixtures/config/lan-of-pods.txt"),
            include_str!("../../tests/fixtures/config/registry-mirror-with-a-path.txt"),
            include_str!("../../tests/fixtures/config/ssh-key-of-the-docs.txt"),
            include_str!("../../tests/fixtures/config/ssh-key-without-its-end.txt"),
            include_str!("../../tests/fixtures/config/taint-of-kubernetes.txt"),
        ] {
            let applied = parse("t", &faulty(fixture).0).unwrap();
            assert!(applied.clone().usable("t", &[]).is_err());
            assert!(applied.clone().usable("t", &applied.unusable).is_ok());
        }
    }

    #[test]
    fn every_key_is_in_the_example_and_in_the_docs() {
        let fields =
            include_str!("wire.rs").lines().filter_map(|line| line.strip_prefix("    pub ")?.split_once(':'));
        // `password` exists only to be refused.
        let keys: Vec<&str> = fields.map(|(key, _)| key).filter(|key| *key != "password").collect();
        assert!(keys.len() > 30, "{keys:?}");
        for (text, forms) in [
            (include_str!("../../../examples/cluster.toml"), ["KEY =", "KEY]", "[KEY."]),
            (include_str!("../../../docs/configuration.md"), ["KEY`", "KEY]", "KEY."]),
        ] {
            let is_missing = |key: &&&str| !forms.iter().any(|form| text.contains(&form.replace("KEY", key)));
            assert_eq!(keys.iter().filter(is_missing).collect::<Vec<_>>(), [] as [&&str; 0], "{forms:?}");
        }
    }

    #[test]
    fn the_example_is_accepted() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/cluster.toml");
        let config = load(&path).unwrap().usable("cluster.toml", &[]).unwrap();
        assert_eq!(config.machines.len(), 7);
        assert_eq!(config.servers().count(), 3);
    }

    #[test]
    fn the_pod_network_has_a_range_for_each_machine() {
        // The file has a server and a worker, so `ha` needs two more machines.
        for (topology, prefix, argument, fits) in [
            ("single", 23, "v=2", true),
            ("single", 24, "v=2", false),
            ("single", 25, "v=2", false),
            ("ha", 22, "v=2", true),
            ("ha", 23, "v=2", false),
            ("single", 24, "node-cidr-mask-size=25", true),
            ("single", 24, "--node-cidr-mask-size-ipv4=25", true),
            ("single", 16, "node-cidr-mask-size=16", false),
        ] {
            let extra = format!(
                "[k3s.extra]\ncluster-cidr = '10.52.0.0/{prefix}'\nkube-controller-manager-arg = ['{argument}']\n"
            );
            let config = parse("t", &(SOUND.replace("single", topology) + &extra)).unwrap();
            assert_eq!(config.clone().usable("t", &[]).is_ok(), fits, "{topology} {extra}");
            assert!(config.clone().usable("t", &config.unusable).is_ok());
        }
    }

    #[test]
    fn a_huge_file_is_refused_before_it_is_parsed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (bytes, is_read) in [(1 << 20, true), ((1 << 20) + 1, false)] {
            fs::write(file.path(), SOUND.to_owned() + &"#".repeat(bytes - SOUND.len())).unwrap();
            assert_eq!(load(file.path()).is_ok(), is_read);
            assert_eq!(edit::Draft::new(file.path(), |text| Ok(text.into())).is_ok(), is_read);
        }
    }
}
