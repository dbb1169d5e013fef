//! Applies the owner's kernel modules and sysctls. The service calls it in every round, before it may start k3s.
//!
//! A setting that fails is reported, and k3s starts all the same.

use crate::node::adopted::journal::Journal;
use crate::node::k3s::sysctls;
use crate::program::Program;
use crate::state::Root;
use anyhow::{Context, ensure};
use muster_protocol::manifest::Manifest;
use muster_protocol::names::is_plain_name;
use muster_protocol::settings::{SettingsSeen, linked_directories};
use std::time::{Duration, Instant};

/// For all modules together, because the round waits for them.
const LIMIT: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct AppliedSettings {
    /// The modules that were tried last, and the failures among them.
    modules: (Vec<String>, Vec<String>),
    pub(super) seen: SettingsSeen,
}

impl AppliedSettings {
    pub(super) async fn follow(&mut self, root: &Root, manifest: &Manifest) {
        let journal = Journal::load(root).ok().flatten();
        // Leaving restores the sysctls, so they must not be set again.
        if journal.as_ref().is_some_and(|journal| journal.leaving) {
            return;
        }
        let settings = &manifest.settings;
        if self.modules.0 != settings.modules {
            self.modules = (settings.modules.clone(), load_all(root, &settings.modules).await);
        }
        let mut failures = self.modules.1.clone();
        // In every round: some sysctls appear only after k3s has started, and k3s overwrites others.
        failures.extend(sysctls::apply(root, &settings.sysctls));
        for (option, directory) in linked_directories(&manifest.k3s.shared) {
            if journal.is_none() && !root.path(directory).is_symlink() {
                failures.push(format!(
                    "`{option}` needs {directory}, which is read-only in this node image (hint: muster image build, then muster apply --system)"
                ));
            }
        }
        for failure in failures.iter().filter(|failure| !self.seen.failures.contains(failure)) {
            tracing::warn!("{failure}");
        }
        self.seen.failures = failures;
    }
}

/// Returns a line for each module that fails.
async fn load_all(root: &Root, modules: &[String]) -> Vec<String> {
    let (end, mut failures) = (Instant::now() + LIMIT, Vec::new());
    for name in modules {
        if let Err(error) = load(root, name, end.saturating_duration_since(Instant::now())).await {
            failures.push(format!(
                "cannot load the kernel module {name}: {error:#} (hint: fix `modules` in cluster.toml, then run muster apply; the next boot retries)"
            ));
        }
    }
    failures
}

pub(super) async fn load(root: &Root, name: &str, limit: Duration) -> anyhow::Result<()> {
    ensure!(is_plain_name(name), "invalid module name");
    sysctls::ensure_own_kernel(root)?;
    // Below another root, this is that root's own program, so no test can load a module.
    let mut modprobe = Program::new(root.path("/sbin/modprobe"), limit);
    let done = modprobe.args(["--", name]).run().await.context("cannot run modprobe")?;
    ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr).trim().replace('\n', "; "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::adopted::leave;
    use crate::testing::{Cluster, Scratch, scratch};
    use std::os::unix::fs::symlink;

    const COUNT: &str = "/proc/sys/vm/max_map_count";

    /// A kernel with one sysctl, and a manifest that changes it.
    fn kernel() -> (Scratch, Manifest) {
        let (root, mut manifest) = (scratch(), Cluster::new().manifest(4));
        root.write(COUNT, b"65530\n", 0o644).unwrap();
        manifest.settings.sysctls.insert("vm.max_map_count".into(), "262144".into());
        (root, manifest)
    }

    /// Returns the sysctl's value and the failures, after a restart of the service.
    async fn follow(root: &Root, manifest: &Manifest) -> (String, String) {
        let mut applied = AppliedSettings::default();
        applied.follow(root, manifest).await;
        (std::fs::read_to_string(root.path(COUNT)).unwrap().trim().into(), applied.seen.failures.join("\n"))
    }

    #[tokio::test]
    async fn a_sysctl_follows_the_manifest_and_returns_to_its_original_value() {
        let (root, mut manifest) = kernel();
        assert_eq!(follow(&root, &manifest).await, ("262144".into(), String::new()));
        manifest.settings.sysctls.insert("vm.max_map_count".into(), "300000".into());
        assert_eq!(follow(&root, &manifest).await.0, "300000");
        manifest.settings.sysctls.clear();
        assert_eq!(follow(&root, &manifest).await.0, "65530");
        root.write(COUNT, b"7\n", 0o644).unwrap();
        assert_eq!(follow(&root, &manifest).await.0, "7", "it is the owner's again");
    }

    #[tokio::test]
    async fn an_adopted_machine_that_leaves_gets_its_sysctls_back() {
        let (root, manifest) = kernel();
        Journal::default().save(&root).unwrap();
        assert_eq!(follow(&root, &manifest).await.0, "262144");
        leave::undo(&root).unwrap();
        assert_eq!(follow(&root, &manifest).await.0, "65530");
    }

    #[tokio::test]
    async fn each_failure_is_named_and_the_rest_is_applied() {
        let (root, mut manifest) = kernel();
        manifest.settings.sysctls.insert("fs.none".into(), "1".into());
        manifest.settings.modules = ["nbd", "-r"].map(String::from).into();
        manifest.k3s.shared.push(("flannel-backend".into(), vec!["none".into()]));
        let (value, failures) = follow(&root, &manifest).await;
        assert_eq!(value, "262144");
        for words in ["module nbd: cannot run", "-r: invalid module name", "fs.none to 1", "needs /opt/cni"] {
            assert!(failures.contains(words), "{words}: {failures}");
        }
        for (link, to) in [("/sbin/modprobe", "/bin/true"), ("/opt/cni", "nowhere")] {
            std::fs::create_dir_all(root.path(link).parent().unwrap()).unwrap();
            symlink(to, root.path(link)).unwrap();
        }
        let failures = follow(&root, &manifest).await.1;
        assert!(!failures.contains("nbd") && !failures.contains("/opt/cni"), "{failures}");
    }

    /// The kernel keeps 64 bytes of a domain name and reports success, as it does when it finds fewer huge pages.
    #[test]
    #[ignore = "needs root, namespaces"]
    fn a_real_sysctl_is_written_and_read_back() {
        const DOMAIN: &str = "/proc/sys/kernel/domainname";
        let in_own_namespace = || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWUTS).unwrap();
            let root = scratch();
            std::fs::create_dir_all(root.path("/proc/sys/kernel")).unwrap();
            symlink(DOMAIN, root.path(DOMAIN)).unwrap();
            let set =
                |value: &str| sysctls::apply(&root, &[("kernel.domainname".into(), value.into())].into());
            assert_eq!(set("lab").concat(), "");
            assert_eq!(std::fs::read_to_string(DOMAIN).unwrap(), "lab\n");
            let failure = set(&"x".repeat(70)).concat();
            assert!(failure.contains(&format!("the kernel has set it to {} ", "x".repeat(64))), "{failure}");
        };
        std::thread::spawn(in_own_namespace).join().unwrap();
    }

    #[tokio::test]
    async fn a_container_leaves_the_kernel_of_its_host_alone() {
        let (root, mut manifest) = kernel();
        manifest.settings.modules.push("nbd".into());
        root.write("/run/systemd/container", b"systemd-nspawn\n", 0o644).unwrap();
        let (value, failures) = follow(&root, &manifest).await;
        assert_eq!((&*value, failures.matches("this node is a container").count()), ("65530", 2));
    }
}
