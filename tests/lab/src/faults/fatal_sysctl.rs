//! Fault test `fatal-sysctl`: a sysctl that kills the kernel reaches only the worker, which comes back without it.

use super::Passed;
use super::machine::{AGENT, LONG, SWITCHING, passed};
use crate::site::Site;
use anyhow::{Context, Result, ensure};
use rig::wait::clock_ms;
use serde_json::json;

/// Its unit is KiB, so 2^30 reserves more than all memory.
const SYSCTL: &str = "vm.min_free_kbytes";
const FATAL: i64 = 1 << 30;
const HARMLESS: i64 = 20_000;

pub(super) fn run_test(site: &mut Site) -> Result<Passed> {
    site.be_installed()?;
    site.see("the whole cluster is ready", AGENT, |status, _| status.is_settled())?;
    let since = site.now();
    apply(site, FATAL)?;
    site.hear(since, SWITCHING, LONG).context("the machine did not reboot by itself")?;
    let seen = site.see("it is ready again", LONG, |_, seen| seen.is_ready_since(since.ms))?;
    let seconds = (clock_ms() - since.ms) / 1000;
    let status = site.provisioner.status_text();
    println!("{status}");
    let words = status.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(
        words.contains(&format!("the sysctl {SYSCTL}; it has reverted")),
        "the status does not name the sysctl"
    );
    ensure!(count_servers_with_sysctl(site)? == 0, "it has reached a server");

    apply(site, HARMLESS)?;
    let servers = site.containers.len();
    let reached = rig::wait::poll(LONG, || count_servers_with_sysctl(site), |count| *count == servers)?;
    ensure!(reached == servers, "the correction has reached only {reached} servers");
    let value = site.provisioner.ssh(&seen.address.unwrap_or_default(), &format!("sysctl -n {SYSCTL}"))?;
    ensure!(value.trim() == HARMLESS.to_string(), "the kernel has {value}");
    site.one_install()?;
    passed(
        format!(
            "only the worker died, and it was ready {seconds} s after the edit; the correction reached all nodes"
        ),
        json!({ "seconds": seconds }),
    )
}

fn apply(site: &Site, value: i64) -> Result<()> {
    let sysctls = toml::Table::from_iter([(SYSCTL.to_owned(), value.into())]);
    site.provisioner.edit(|config| config.set("node", "sysctls", sysctls));
    site.provisioner.check(&["apply", "--yes"], LONG).map(drop)
}

/// The servers are containers, which never set a sysctl. So this reads their manifests.
fn count_servers_with_sysctl(site: &Site) -> Result<usize> {
    let mut count = 0;
    for server in &site.containers {
        let manifest = server.inside("cat").arg("/var/lib/muster/manifest").output()?;
        ensure!(manifest.status.success(), "cannot read the manifest of {}", server.name);
        count += usize::from(String::from_utf8_lossy(&manifest.stdout).contains(SYSCTL));
    }
    Ok(count)
}
