//! Runs programs, and checks that they are installed.

use anyhow::{Context, Result, ensure};
use std::process::Command;

/// Checks that this process is root, and that `ip` and these tools are installed.
pub fn check_host(tools: &[&str]) -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "only root can create network namespaces");
    for tool in ["ip"].iter().chain(tools) {
        ensure!(on_path(tool), "`{tool}` is not installed");
    }
    Ok(())
}

/// The same for tests. It panics if something is missing.
#[track_caller]
pub fn require(tools: &[&str]) {
    if let Err(error) = check_host(tools) {
        panic!("{error:#}");
    }
}

fn on_path(tool: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(["/usr/sbin".into(), "/sbin".into()])
        .any(|folder| folder.join(tool).is_file())
}

/// Runs a program to its end, and returns what it prints. If it fails, the error has all its output.
pub fn said(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("starting {command:?}"))?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {}: {said}{}", output.status, complaint.trim());
    Ok(said)
}

/// The same for tests. It panics if the program fails.
#[track_caller]
pub fn must(command: &mut Command) -> String {
    match said(command) {
        Ok(said) => said,
        Err(error) => panic!("{error:#}"),
    }
}
