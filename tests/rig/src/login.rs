//! The operator's SSH key for one run, and a shell in the LAN.

use crate::config::Config;
use crate::provisioner::Provisioner;
use anyhow::{Context, Result};
use netns::said;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Host keys are new with each install, so `ssh` does not check them.
const OPTIONS: &str = "User root\nBatchMode yes\nConnectTimeout 60\nServerAliveInterval 60\nLogLevel ERROR\n\
                       StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\n";

impl Provisioner {
    /// Authorizes the key of [`Self::create_login`] in `cluster`.
    pub fn allow_login(&self, cluster: &mut Config) -> Result<()> {
        self.create_login()?;
        cluster.set("ssh", "authorized_keys", vec![self.public_key()?]);
        Ok(())
    }

    /// Generates the operator's key, and puts an `ssh` that uses it on the operator's path.
    pub fn create_login(&self) -> Result<()> {
        let (key, config) = (self.dir.join("login"), self.dir.join("ssh_config"));
        said(
            Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-C", "lab", "-f"]).arg(&key),
        )?;
        fs::write(&config, format!("IdentityFile \"{}\"\n{OPTIONS}", key.display()))?;
        write_script(
            &self.programs().join("ssh"),
            &format!("exec /usr/bin/ssh -F {} \"$@\"", quoted(&config)),
        )
    }

    pub fn public_key(&self) -> Result<String> {
        Ok(fs::read_to_string(self.dir.join("login.pub"))?.trim().to_owned())
    }

    pub fn ssh(&self, host: &str, command: &str) -> Result<String> {
        said(self.command("ssh").args([host, command]))
    }

    /// Writes a script that runs a command or a shell as the operator, where `ssh` then knows these names and addresses.
    pub fn write_entrance<'a>(&self, hosts: impl Iterator<Item = (&'a str, &'a str)>) -> Result<PathBuf> {
        let (config, file) = (self.dir.join("ssh_config"), self.dir.join("lan"));
        let hosts: String =
            hosts.map(|(name, address)| format!("Host {name}\n    HostName {address}\n")).collect();
        fs::write(&config, fs::read_to_string(&config)? + &hosts)?;
        let operator = self.command("env");
        let set = operator
            .get_envs()
            .filter_map(|(name, value)| Some(format!(" {}={}", name.display(), quoted(value?))));
        // Without the user's own start-up files, which may set KUBECONFIG or PATH.
        let shell = "[ $# -gt 0 ] || set -- env 'PS1=muster# ' bash --norc";
        let enter = format!("ip netns exec {} env{}", self.netns.name(), set.collect::<String>());
        write_script(&file, &format!("{shell}\nexec {enter} \"$@\""))?;
        Ok(file)
    }
}

pub fn write_script(file: &Path, text: &str) -> Result<()> {
    fs::write(file, format!("#!/bin/sh\n{text}\n"))
        .and_then(|()| fs::set_permissions(file, fs::Permissions::from_mode(0o755)))
        .with_context(|| file.display().to_string())
}

/// Quotes a path for a shell.
pub fn quoted(path: impl AsRef<Path>) -> String {
    format!("'{}'", path.as_ref().to_string_lossy().replace('\'', r"'\''"))
}
