//! Calls the `k3s` program. A new one is asked for its version before it is used.

use crate::node::probe::parse::k3s_version;
use crate::tasks;
use anyhow::{Context, ensure};
use muster_protocol::manifest::K3s;
use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Emulated machines need several seconds.
const LIMIT: Duration = Duration::from_secs(60);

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
    match version(program, LIMIT) {
        Ok(found) if found == wanted.version => Ok(()),
        Ok(found) => Err(ProgramError::OtherVersion { found, wanted: wanted.version.clone() }),
        Err(_) if wanted.stand_in.is_some() => Ok(()),
        Err(error) => Err(ProgramError::NoVersion(error)),
    }
}

#[expect(clippy::disallowed_methods, reason = "polls another process, which has no event to wait for")]
fn version(program: &Path, limit: Duration) -> io::Result<String> {
    let end = Instant::now() + limit;
    let mut command = Command::new(program);
    command.arg("--version").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = loop {
        match command.spawn() {
            // Another thread was starting a program while this one was being written.
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy && Instant::now() < end => {
                sleep(Duration::from_millis(20));
            }
            started => break started?,
        }
    };
    while child.try_wait()?.is_none() {
        if Instant::now() >= end {
            child.kill()?;
            child.wait()?;
            return Err(io::Error::new(io::ErrorKind::TimedOut, "timed out"));
        }
        sleep(Duration::from_millis(20));
    }
    let mut text = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(4096).read_to_end(&mut text)?;
    }
    k3s_version(&String::from_utf8_lossy(&text))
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
    run(tokio::process::Command::new(k3s).args(arguments), input, limit_s).await
}

/// Like [`call`], for a command that needs more than arguments.
pub(super) async fn run(
    k3s: &mut tokio::process::Command,
    input: Option<&str>,
    limit_s: u64,
) -> anyhow::Result<String> {
    let what = k3s.as_std().get_args().next().unwrap_or_default().to_string_lossy().into_owned();
    let done = tasks::output(k3s, input, Duration::from_secs(limit_s)).await;
    let done = done.with_context(|| format!("cannot run k3s {what}"))?;
    let done = done.with_context(|| format!("k3s {what} timed out after {limit_s} s"))?;
    ensure!(done.status.success(), "k3s {what}: {}", last_lines(&done.stderr, 10));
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
