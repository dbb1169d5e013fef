//! Checks what only real machines need: time by NTP, CPU microcode, and UEFI HTTP boot.

use super::Run;
use anyhow::{Context, Result};
use netns::said;
use rig::config::Config;
use rig::guest::Guest;
use rig::lan::PROVISIONER;
use rig::wait::poll;
use std::process::Command;
use std::time::Duration;
use toml::Value;

/// chronyd asks several times before it follows a server.
const FOLLOWS: Duration = Duration::from_secs(60);

/// Finds machines that should have booted by HTTP and did not.
pub(super) fn http_boots(machines: &[Guest]) -> Vec<String> {
    let silent = machines.iter().filter(|machine| {
        machine.spec().http && !machine.console().text().contains(machine.spec().netboot_words())
    });
    silent.map(|machine| format!("{} did not boot by UEFI HTTP", machine.name())).collect()
}

impl Run<'_> {
    /// The boot image must begin with microcode, because the kernel looks for it only in the first archive of the
    /// initramfs. Emulated processors load none, so this checks the file that machines download.
    pub(super) fn microcode(&self) -> Result<Vec<String>> {
        if !self.site.guests.iter().any(|machine| machine.spec().arch.word() == "x86_64") {
            return Ok(Vec::new());
        }
        let (image, initrd) = (self.site.dir.join("boot.efi"), self.site.dir.join("boot.initrd"));
        let mut download = self.site.lan.provisioner().command("curl");
        let url = format!("http://{PROVISIONER}/boot/boot-x86_64.efi");
        download.args(["--silent", "--show-error", "--fail", "--output"]).arg(&image).arg(url);
        said(&mut download)?;
        said(
            Command::new("objcopy").args(["-O", "binary", "--only-section=.initrd"]).arg(&image).arg(&initrd),
        )?;
        // cpio reads only the first archive.
        let first = said(Command::new("cpio").args(["--list", "--quiet", "--file"]).arg(&initrd))?;
        std::fs::remove_file(&image)?;
        std::fs::remove_file(&initrd)?;
        let missing = ["GenuineIntel.bin", "AuthenticAMD.bin"]
            .map(|name| format!("kernel/x86/microcode/{name}"))
            .into_iter()
            .filter(|name| !first.lines().any(|line| line == name));
        Ok(missing.map(|name| format!("the initramfs does not begin with `{name}`")).collect())
    }

    /// The chronyd of a worker must know the declared time servers and follow one of them.
    pub(super) fn time_servers(&self) -> Result<Vec<String>> {
        let config = Config::read(&self.site.provisioner.config_file())?;
        let servers = config.get("network", "ntp").and_then(Value::as_array).into_iter().flatten();
        let servers: Vec<&str> = servers.filter_map(Value::as_str).collect();
        let worker = self.site.declared.iter().find(|machine| machine.role == "worker");
        let Some(worker) = worker.and_then(|worker| self.site.last.machine(&worker.name)) else {
            return Ok(Vec::new());
        };
        let address = worker.address.as_deref().with_context(|| format!("{} has no address", worker.name))?;
        let sources = || self.site.provisioner.ssh(address, "chronyc -n sources");
        poll(FOLLOWS, || Ok(time_complaints(&worker.name, &servers, &sources()?)), Vec::is_empty)
    }

    /// NTP must keep all clocks, except those of the machines that get no answer from the time server.
    pub(super) fn clocks(&self) -> Result<Vec<String>> {
        poll(FOLLOWS, || self.wrong_clocks(), Vec::is_empty)
    }

    fn wrong_clocks(&self) -> Result<Vec<String>> {
        let mut complaints = Vec::new();
        for machine in &self.site.guests {
            let name = machine.name();
            let text = self.site.provisioner.run(&["node", "metrics", name], Duration::from_secs(60))?.stdout;
            let synchronised = text.lines().any(|line| line == "muster_clock_synchronized 1");
            match (synchronised, machine.spec().clock_error_s == 0) {
                (false, true) => {
                    complaints.push(format!("{name}: its clock is not synchronized by NTP; see chronyd.log"))
                }
                (true, false) => complaints.push(format!(
                    "{name}: its clock is synchronized, although the time server should ignore it"
                )),
                (true, true) | (false, false) => {}
            }
        }
        Ok(complaints)
    }
}

/// `^* 10.77.0.1   8   6   17 …`: the star is the server that it follows.
fn time_complaints(name: &str, servers: &[&str], sources: &str) -> Vec<String> {
    let rows = || sources.lines().filter_map(|line| line.strip_prefix('^')?.split_once(' '));
    let known = |server: &str| rows().any(|(_, rest)| rest.split_whitespace().next() == Some(server));
    let missing = servers.iter().filter(|server| !known(server));
    let mut complaints: Vec<String> = missing
        .map(|server| format!("{name}: chronyd is not configured with the declared server {server}"))
        .collect();
    if !rows().any(|(state, _)| state == "*") {
        complaints.push(format!("{name}: chronyd has not selected a server"));
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCES: &str = "\
MS Name/IP address         Stratum Poll Reach LastRx Last sample
===============================================================================
^* 10.77.0.1                     8   6    17     4    +12us[  +20us] +/-  100us
^? 10.77.0.3                     0   6     0     -     +0ns[   +0ns] +/-    0ns
";

    #[test]
    fn chronyd_must_know_every_declared_server_and_follow_one() {
        let complaints = |servers: &[&str], sources: &str| time_complaints("w", servers, sources).len();
        assert_eq!(complaints(&["10.77.0.1", "10.77.0.3"], SOURCES), 0);
        assert_eq!(complaints(&["10.77.0.1", "10.77.0.33"], SOURCES), 1);
        assert_eq!(complaints(&["10.77.0.1"], &SOURCES.replace("^*", "^?")), 1);
        assert_eq!(complaints(&["10.77.0.1"], ""), 2);
    }
}
