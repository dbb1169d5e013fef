//! Calls the machine's own tools.

use crate::state::Root;
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

#[derive(Debug, thiserror::Error)]
pub enum SystemdError {
    #[error("cannot run systemctl")]
    Run(#[source] io::Error),
    #[error("`systemctl {what}` failed: {said}\nhint: journalctl -u muster-agent says more")]
    Failed { what: String, said: String },
}

/// Below another root, only that root's own `systemctl` is called, so that no test can change its own machine.
pub(crate) fn systemctl(root: &Root, arguments: &[&str]) -> Result<(), SystemdError> {
    let program = if root.is_system() { PathBuf::from("systemctl") } else { root.path("/bin/systemctl") };
    let done = run(Command::new(program).args(arguments), b"").map_err(SystemdError::Run)?;
    if done.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&done.stderr).trim().to_owned();
    Err(SystemdError::Failed { what: arguments.join(" "), said })
}

/// Runs a command to its end, with this input.
pub(crate) fn run(command: &mut Command, input: &[u8]) -> io::Result<Output> {
    let stdin = if input.is_empty() { Stdio::null() } else { Stdio::piped() };
    let mut child = command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input)?;
    }
    child.wait_with_output()
}

/// `PATH` with more folders at its end.
pub(crate) fn path_with(folders: &[PathBuf]) -> OsString {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let all = std::env::split_paths(&path)
        .chain(["/usr/sbin".into(), "/sbin".into()])
        .chain(folders.iter().cloned());
    std::env::join_paths(all).unwrap_or(path)
}
