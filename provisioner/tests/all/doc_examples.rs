//! Runs the `toml` examples of the docs through `muster check`.
//!
//! An example with `[cluster]` and `[provisioner]` is a whole file. Any other is merged into a valid one: its machines
//! replace those of that file, and keys above the first header belong to a machine.

use crate::support::home::Home;
use std::path::Path;
use toml::{Table, Value};

const VALID: &str = concat!(include_str!("../fixtures/check/ok-plain.toml"), "[kata]\nversion = '4.1.0'\n");
/// `muster check` refuses the placeholder, so the test replaces it as every reader must.
const SSH_KEY: (&str, &str) = (
    "ssh-ed25519 AAAA...",
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIFDYWOCYXsx/YEGKrwzFq1h/QsJXCohAlanozKzQ9lRc",
);

/// The name and text of each page in `docs/` and in the repository's root.
pub(crate) fn read_pages() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let files = [root.join("docs"), root].into_iter().flat_map(|directory| directory.read_dir().unwrap());
    files
        .map(Result::unwrap)
        .filter(|file| file.path().extension().is_some_and(|ending| ending == "md"))
        .map(|file| (file.file_name().into_string().unwrap(), std::fs::read_to_string(file.path()).unwrap()))
        .collect()
}

#[test]
fn every_example_is_accepted_and_its_mac_addresses_get_a_warning() {
    let mut count = 0;
    for (name, page) in read_pages() {
        for rest in page.split("```toml").skip(1) {
            let example = rest.split_once("```").unwrap().0.replace(SSH_KEY.0, SSH_KEY.1);
            let table: Table = example.parse().unwrap_or_else(|error| panic!("{name}: {error}"));
            let macs = mac_addresses(&table);
            let manifests = table.get("manifests").and_then(Value::as_array).cloned().unwrap_or_default();
            let is_whole = table.contains_key("cluster") && table.contains_key("provisioner");
            let file = if is_whole { example.clone() } else { merged(&example, table) };
            let home = Home::before_init(&file);
            for entry in manifests {
                std::fs::write(home.path(entry["path"].as_str().unwrap()), "# No objects.\n").unwrap();
            }
            let (code, _, said) = home.run(&["check"]);
            assert_eq!(code, 0, "{name}: {said}");
            count += 1;
            for mac in &macs {
                assert!(
                    said.contains(&format!("warning: {mac}, ")),
                    "{name}: write {mac} as 00:00:5e:00:53:XX"
                );
            }
            let lacks_servers = is_whole && !macs.is_empty() && said.contains("no cluster is created yet");
            assert!(!lacks_servers, "{name}: {said}");
        }
    }
    assert!(count >= 10, "only {count} examples");
}

fn mac_addresses(example: &Table) -> Vec<String> {
    let machines = example.get("machine").and_then(Value::as_array).into_iter().flatten();
    let macs = machines.filter_map(|machine| machine.get("mac")?.as_array()).flatten();
    macs.filter_map(Value::as_str).map(String::from).collect()
}

fn merged(example: &str, mut table: Table) -> String {
    let mut file: Table = VALID.parse().unwrap();
    let above: Vec<&str> = example.lines().take_while(|line| !line.trim_start().starts_with('[')).collect();
    for (key, value) in above.join("\n").parse::<Table>().unwrap() {
        table.remove(&key);
        file["machine"][0].as_table_mut().unwrap().insert(key, value);
    }
    for (key, value) in table {
        match (file.get_mut(&key), value) {
            (Some(Value::Table(section)), Value::Table(keys)) => section.extend(keys),
            (_, value) => drop(file.insert(key, value)),
        }
    }
    file.to_string()
}
