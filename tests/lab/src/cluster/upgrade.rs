//! `--upgrade DIR`: upgrades the cluster to the k3s in this directory, with `muster apply`.

use super::Run;
use super::given_k3s::GivenK3s;
use crate::say;
use anyhow::{Result, bail, ensure};
use rig::config::Config;
use rig::provisioner::Output;
use rig::status::{Machine, Status};
use std::collections::BTreeMap;
use std::time::Duration;

/// For the whole cluster.
const LIMIT: Duration = Duration::from_secs(40 * 60);
/// Packing the images of a real k3s takes a while.
const REGISTER: Duration = Duration::from_secs(15 * 60);
const APPLY: Duration = Duration::from_secs(60);

impl Run<'_> {
    pub(super) fn upgrade(&mut self, newer: &GivenK3s) -> Result<Vec<String>> {
        let file = self.site.provisioner.config_file();
        let mut config = Config::read(&file)?;
        let old = config.text("k3s", "version")?;
        let new = newer.version_after(old)?;
        println!("\n--- upgrading k3s from {old} to {new} ---");
        config.set("k3s", "version", &*new);
        config.write(&file)?;
        let mut arches: Vec<&str> =
            self.site.guests.iter().map(|machine| machine.spec().arch.word()).collect();
        arches.sort_unstable();
        arches.dedup();
        let folder = newer.folder.display().to_string();
        for arch in arches {
            let build = ["image", "build", "--arch", arch, "--any-version", "--k3s", &folder, "--stand-in"];
            say(&format!("muster {}", build.join(" ")));
            self.site.provisioner.check(&build, REGISTER)?;
        }
        self.apply("--plan")?;
        let before: BTreeMap<String, String> = self.site.last.machines.iter().map(version).collect();
        self.apply("--yes")?;

        let has_new = |machine: &Machine| {
            let (name, now) = version(machine);
            let is_new = match &newer.says {
                Some(says) => now == *says,
                // Its version is unknown, because it does not run on this host. So any other version will do.
                None => before.get(&name) != Some(&now),
            };
            is_new && machine.change.is_none() && machine.is_ready()
        };
        let declared = self.site.declared.clone();
        self.site.watch(self.patience(LIMIT), |answer: &Status| {
            Ok(declared.iter().all(|machine| answer.machine(&machine.name).is_some_and(has_new)))
        })?;
        say(&format!("all machines run k3s {new}"));
        let mut complaints = self.settled()?;
        if self.real_k3s {
            complaints.extend(self.verify()?);
        }
        Ok(complaints)
    }

    /// Runs `muster apply`, and prints its output.
    fn apply(&self, option: &str) -> Result<()> {
        let line = format!("muster apply {option}");
        say(&line);
        let Output { code, stdout, stderr } = self.site.provisioner.run(&["apply", option], APPLY)?;
        let text = stdout + &stderr;
        text.lines().for_each(|line| println!("  {line}"));
        ensure!(code == Some(0), "`{line}` exited with {code:?}: {}", text.trim());
        Ok(())
    }
}

fn version(machine: &Machine) -> (String, String) {
    let k3s = machine.evidence().and_then(|evidence| evidence.k3s);
    (machine.name.clone(), k3s.map(|k3s| k3s.version).unwrap_or_default())
}

impl GivenK3s {
    /// Its version for `cluster.toml`, which must be newer than `old`. A k3s that someone built may have a version
    /// that is not accepted there, or may not run here. Then it gets the next free version.
    fn version_after(&self, old: &str) -> Result<String> {
        let folder = self.folder.display();
        let Some(last) = numbers(old) else { bail!("cluster.toml: `{old}` is not a k3s version") };
        if let Some(version) = &self.version {
            ensure!(
                numbers(version) > Some(last),
                "--upgrade {folder}: its k3s is {version}, and the cluster has {old}\nhint: use a newer k3s"
            );
            return Ok(version.clone());
        }
        let [major, minor, patch, build] = last;
        let said = self.says.as_deref().and_then(numbers).unwrap_or(last);
        ensure!(
            said[..3] >= last[..3],
            "--upgrade {folder}: its k3s is older than {old}\nhint: use a newer k3s"
        );
        Ok(match said[..3] == last[..3] {
            true => format!("v{major}.{minor}.{patch}+k3s{}", build + 1),
            false => format!("v{}.{}.{}+k3s1", said[0], said[1], said[2]),
        })
    }
}

/// The numbers in `v1.36.3+k3s1` and similar versions.
fn numbers(version: &str) -> Option<[u32; 4]> {
    let digits = |text: &str| -> u32 {
        let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
        text[..end].parse().unwrap_or(0)
    };
    let (kubernetes, build) = version.strip_prefix('v')?.split_once(['+', '-'])?;
    let mut parts = kubernetes.split('.').map(digits);
    let build = build.strip_prefix("k3s").map_or(0, digits);
    Some([parts.next()?, parts.next()?, parts.next()?, build])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_k3s_gets_a_version_that_cluster_toml_accepts() {
        const OLD: &str = "v1.36.3+k3s1";
        let after = |says: &str, is_release: bool| {
            let version = is_release.then(|| says.to_owned());
            let says = Some(says.to_owned()).filter(|says| !says.is_empty());
            GivenK3s { folder: "/new".into(), version, says, stand_in: false }.version_after(OLD)
        };
        assert_eq!(after("v1.37.0+k3s1", true).unwrap(), "v1.37.0+k3s1");
        assert_eq!(after("v1.36.10+k3s1", true).unwrap(), "v1.36.10+k3s1");
        assert_eq!(after("v1.37.1+k3s-66a14f0e", false).unwrap(), "v1.37.1+k3s1");
        assert_eq!(after("v1.36.3-k3s9", false).unwrap(), "v1.36.3+k3s2", "somebody's own build");
        assert_eq!(after("", false).unwrap(), "v1.36.3+k3s2", "it does not run here");
        for (says, is_release) in [(OLD, true), ("v1.36.2+k3s9", true), ("v1.35.9-x", false)] {
            let refused = after(says, is_release).unwrap_err().to_string();
            assert!(refused.contains("hint: "), "{says}: {refused}");
        }
    }
}
