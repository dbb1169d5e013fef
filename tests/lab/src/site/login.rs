//! Logs in to machines over SSH, with a key that is made for one run.

use super::muster::Muster;
use anyhow::{Context, Result};
use netns::said;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Host keys are new with each install, so `ssh` does not check them.
const OPTIONS: &str = "User root\nBatchMode yes\nConnectTimeout 60\nLogLevel ERROR\n\
                       StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\n";

impl Muster {
    /// Makes the key, and puts an `ssh` that uses it on the provisioner's path. Returns the public key.
    pub(super) fn make_login(&self) -> Result<String> {
        let (key, config) = (self.folder.join("login"), self.folder.join("ssh_config"));
        said(
            Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-C", "lab", "-f"]).arg(&key),
        )?;
        fs::write(&config, format!("IdentityFile \"{}\"\n{OPTIONS}", key.display()))?;
        script(&self.programs().join("ssh"), &format!("/usr/bin/ssh -F {}", quoted(&config)))?;
        self.public_key()
    }

    pub(crate) fn public_key(&self) -> Result<String> {
        Ok(fs::read_to_string(self.folder.join("login.pub"))?.trim().to_owned())
    }

    pub(crate) fn ssh(&self, address: &str, command: &str) -> Result<String> {
        said(self.command("ssh").args([address, command]))
    }

    /// Writes a script that runs a command at the provisioner, where `ssh` then knows these names and addresses.
    pub(crate) fn write_entrance<'a>(
        &self,
        hosts: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Result<PathBuf> {
        let (config, file) = (self.folder.join("ssh_config"), self.folder.join("lan"));
        let hosts: String =
            hosts.map(|(name, address)| format!("Host {name}\n    HostName {address}\n")).collect();
        fs::write(&config, fs::read_to_string(&config)? + &hosts)?;
        let variables = self.environment().map(|(name, value)| format!("{name}={}", quoted(value.as_ref())));
        script(&file, &format!("ip netns exec {} env {}", self.netns.name(), variables.join(" ")))?;
        Ok(file)
    }
}

/// Writes a script that passes its arguments to this command.
fn script(file: &Path, command: &str) -> Result<()> {
    fs::write(file, format!("#!/bin/sh\nexec {command} \"$@\"\n"))
        .and_then(|()| fs::set_permissions(file, fs::Permissions::from_mode(0o755)))
        .with_context(|| file.display().to_string())
}

/// Quotes a path for a shell.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
}
