//! Keeps the sysctls of the manifest set, and restores those that it no longer names.

use crate::state::Root;
use anyhow::{Context, ensure};
use muster_protocol::settings::sysctl_path;
use std::collections::BTreeMap;
use std::fs;
use std::io::Write;

/// The values that the sysctls had before Muster set them in this boot, as JSON.
const ORIGINAL: &str = "/run/muster/sysctls";

type Sysctls = BTreeMap<String, String>;

/// Sets every sysctl that differs. Returns a line for each one that fails.
pub(crate) fn apply(root: &Root, wanted: &Sysctls) -> Vec<String> {
    let saved = root.read(ORIGINAL).ok().flatten().and_then(|json| serde_json::from_slice(&json).ok());
    let mut original: Sysctls = saved.unwrap_or_default();
    let dropped: Sysctls = original.extract_if(.., |name, _| !wanted.contains_key(name)).collect();
    for (name, value) in &dropped {
        // The kernel refuses some of its own initial values, such as 0 for vm.dirty_bytes.
        if let Err(error) = set(root, name, value, |_| Ok(())) {
            tracing::warn!("the sysctl {name} keeps its value until the next boot: {error:#}");
        }
    }
    let mut failures = Vec::new();
    if !dropped.is_empty() {
        failures.extend(save(root, &original).err().map(|error| format!("{error:#}")));
    }
    for (name, value) in wanted {
        let remember = |current| match original.contains_key(name) {
            true => Ok(()),
            false => {
                original.insert(name.clone(), current);
                save(root, &original)
            }
        };
        if let Err(error) = set(root, name, value, remember) {
            failures.push(format!(
                "cannot set the sysctl {name} to {value}: {error:#} (hint: fix `sysctls` in cluster.toml, or add its module to `modules`; then run muster apply)"
            ));
        }
    }
    failures
}

/// A container shares the kernel of its host, whose settings are not ours to change.
pub(crate) fn ensure_own_kernel(root: &Root) -> anyhow::Result<()> {
    ensure!(!root.exists("/run/systemd/container"), "this node is a container");
    Ok(())
}

/// Calls `before_write` with the current value if that differs.
fn set(
    root: &Root,
    name: &str,
    value: &str,
    before_write: impl FnOnce(String) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let path = root.path(&sysctl_path(name).context("invalid sysctl name")?);
    ensure!(path.is_file(), "this kernel has no such sysctl");
    let current = fs::read_to_string(&path)?;
    if is_same_value(&current, value) {
        return Ok(());
    }
    ensure_own_kernel(root)?;
    before_write(current.trim().into())?;
    let mut file = fs::File::options().write(true).truncate(true).open(&path)?;
    file.write_all(format!("{value}\n").as_bytes())?;
    // A write can succeed in part, for example if the kernel finds fewer huge pages.
    let granted = fs::read_to_string(&path)?;
    ensure!(is_granted(&granted, value), "the kernel has set it to {}", granted.trim());
    Ok(())
}

/// The kernel separates words with tabs, and prints a hexadecimal number in decimal.
fn is_same_value(current: &str, wanted: &str) -> bool {
    let normalise = |word: &str| {
        let number = word.strip_prefix("0x").and_then(|digits| u64::from_str_radix(digits, 16).ok());
        number.map_or_else(|| word.to_owned(), |number| number.to_string())
    };
    current.split_whitespace().map(normalise).eq(wanted.split_whitespace().map(normalise))
}

/// Whether a write has taken effect. The kernel keeps the words that were left out, and it sorts and merges a list with
/// commas, which it takes whole or refuses.
fn is_granted(current: &str, written: &str) -> bool {
    let words = Vec::from_iter(current.split_whitespace().take(written.split_whitespace().count()));
    written.contains(',') || is_same_value(&words.join(" "), written)
}

fn save(root: &Root, original: &Sysctls) -> anyhow::Result<()> {
    root.publish(ORIGINAL, &serde_json::to_vec(original)?).with_context(|| format!("cannot write {ORIGINAL}"))
}

#[cfg(test)]
mod tests {
    use super::is_granted;

    #[test]
    fn the_kernel_may_print_a_value_in_its_own_form() {
        assert!(is_granted("2379-2380\n", "2380,2379"));
        assert!(is_granted("3\t4\t1\t7\n", "3"));
        assert!(!is_granted("10\n", "1024"));
    }
}
