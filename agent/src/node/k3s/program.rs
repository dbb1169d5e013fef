//! Calls the `k3s` program. A new one is asked for its version before it is used.

use crate::node::probe::parse::k3s_version;
use crate::program::Program;
use anyhow::{Context, ensure};
use muster_protocol::manifest::K3s;
use std::io;
use std::path::Path;
use std::time::Duration;

/// Emulated machines need several seconds.
const VERSION_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub(crate) enum ProgramError {
    #[error(
        "the registered k3s is {found}, but cluster.toml specifies {wanted}\nhint: on the provisioner, run muster fetch; for a custom k3s, run muster image build --k3s DIR --any-version"
    )]
    OtherVersion { found: String, wanted: String },
    #[error(
        "the registered k3s does not report its version\nhint: on the provisioner, run muster fetch; for a custom k3s, run muster image build --k3s DIR --any-version"
    )]
    NoVersion(#[source] io::Error),
}

/// A stand-in does not need to answer.
pub(super) fn check_version(program: &Path, wanted: &K3s) -> Result<(), ProgramError> {
    if wanted.any_version {
        return Ok(());
    }
    match version(program, VERSION_TIMEOUT) {
        Ok(found) if found == wanted.version => Ok(()),
        Ok(found) => Err(ProgramError::OtherVersion { found, wanted: wanted.version.clone() }),
        Err(_) if wanted.stand_in.is_some() => Ok(()),
        Err(error) => Err(ProgramError::NoVersion(error)),
    }
}

fn version(program: &Path, timeout: Duration) -> io::Result<String> {
    let output = Program::new(program, timeout).arg("--version").run_blocking()?;
    k3s_version(&String::from_utf8_lossy(&output.stdout))
        .ok_or_else(|| io::Error::other("`k3s --version` printed no version"))
}

/// The version that `k3s --version` prints.
pub(crate) async fn current_version(k3s: &Path) -> Option<String> {
    let said = call(k3s, &["--version"], None, 10).await.ok()?;
    k3s_version(&said)
}

/// Runs `k3s` and returns what it printed.
pub(crate) async fn call(
    k3s: &Path,
    arguments: &[&str],
    input: Option<&str>,
    limit_s: u64,
) -> anyhow::Result<String> {
    let mut program = Program::new(k3s, Duration::from_secs(limit_s));
    if let Some(input) = input {
        program.input(input);
    }
    run_subcommand(program.args(arguments), arguments.first().unwrap_or(&"")).await
}

/// Like [`call`], for a command that needs more than arguments. Errors call it `name`.
pub(super) async fn run_subcommand(k3s: &mut Program, name: &str) -> anyhow::Result<String> {
    let done = k3s.run().await.with_context(|| format!("cannot run k3s {name}"))?;
    ensure!(done.status.success(), "k3s {name}: {}", last_lines(&done.stderr, 10));
    match String::from_utf8_lossy(&done.stdout).trim() {
        // `etcd-snapshot save` prints nothing, but its log names the snapshot.
        "" => Ok(last_lines(&done.stderr, 1)),
        said => Ok(said.to_owned()),
    }
}

/// The last lines of k3s's log, which have the reason of a failure. Warnings about unknown keys in
/// `config.yaml` are left out, because there are too many.
fn last_lines(log: &[u8], lines: usize) -> String {
    let log = String::from_utf8_lossy(log);
    let said = log.lines().filter(|line| !line.contains(SKIPPED_KEY) && !line.trim().is_empty());
    let said: Vec<&str> = said.collect();
    said[said.len().saturating_sub(lines)..].join("\n").trim().to_owned()
}

const SKIPPED_KEY: &str = " found in config.yaml, skipping";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, scratch};
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    /// The log of k3s v1.36.3, with only one of its 27 warnings.
    const SAVED: &str = "time=\"2026-11-24T13:14:09Z\" level=warning msg=\"Unknown flag --token-file found in config.yaml, skipping\\n\"
time=\"2026-11-24T13:14:09Z\" level=info msg=\"Snapshot manual-x-mini-pc-1-1795526049 saved.\"
";

    #[test]
    fn the_end_of_k3s_s_log_is_reported_without_warnings_about_unknown_keys() {
        let told = last_lines(SAVED.as_bytes(), 1);
        assert_eq!(told, SAVED.lines().last().unwrap());
        let warning = SAVED.lines().next().unwrap().to_owned() + "\n";
        let failed =
            warning.repeat(27) + "time=\"…\" level=fatal msg=\"Error: see server log for details\"\n";
        assert_eq!(last_lines(failed.as_bytes(), 10), failed.lines().last().unwrap());
        assert_eq!(last_lines(warning.as_bytes(), 10), "");
        let many: String = (0..20).map(|n| format!("{n}\n")).collect();
        assert_eq!(last_lines(many.as_bytes(), 2), "18\n19");
    }

    #[test]
    fn only_the_declared_version_passes_and_a_stand_in_may_be_silent() {
        let root = scratch();
        let program = root.path("/k3s");
        let declared = K3s { any_version: false, ..Cluster::new().manifest(1).k3s };
        let stand_in = K3s { stand_in: Some("a script".into()), ..declared.clone() };
        let check = |script: &str, wanted: &K3s| {
            fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
            fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
            check_version(&program, wanted)
        };
        let says = |version: &str| format!("echo 'k3s version {version} (abc)'; echo go");
        check(&says("v1.36.3+k3s1"), &declared).unwrap();
        let other = check(&says("v1.35.0+k3s1"), &declared).unwrap_err().to_string();
        assert!(other.starts_with("the registered k3s is v1.35.0+k3s1, but"), "{other}");
        assert!(matches!(check("exit 0", &declared), Err(ProgramError::NoVersion(_))));
        check("exit 0", &stand_in).unwrap();
        assert!(check(&says("v1.35.0+k3s1"), &stand_in).is_err());
        fs::write(&program, "no program").unwrap();
        assert!(matches!(check_version(&program, &declared), Err(ProgramError::NoVersion(_))));
    }

    #[test]
    fn a_program_that_hangs_is_ended() {
        let root = scratch();
        let program = root.path("/k3s");
        fs::write(&program, "#!/bin/sh\nexec sleep 600\n").unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let error = version(&program, Duration::from_millis(300)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
