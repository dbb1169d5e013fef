//! Fault test `sick-node`: the PC of `real-pod` suffers a hung NIC, memory pressure and write errors. The status must name
//! each, and a pod must answer afterwards.

use super::hung_nic::{self, SEGMENTS_TCP};
use super::machine::{AGENT, LONG, passed};
use super::{Passed, new_system, real_pod, say};
use crate::arguments::Inputs;
use crate::site::Site;
use crate::site::setup::Setup;
use anyhow::{Result, ensure};
use rig::status::Machine;
use rig::wait::{clock_ms, poll};
use serde_json::json;

/// Leaves about 300 MiB, which is below the kubelet's threshold.
const HOARD_MEMORY: &str = "systemd-run --unit=hoard python3 -c \"import time
hoard = b'x' * (($(awk '/MemAvailable/ { print $2 }' /proc/meminfo) << 10) - (300 << 20)); time.sleep(9999)\"";

pub(super) fn setup(inputs: &Inputs) -> Result<Setup> {
    let mut setup = real_pod::setup(inputs)?;
    // k3s sets no threshold for memory.
    let extra = toml::toml! {
        kubelet-arg = ["eviction-hard=memory.available<650Mi", "eviction-pressure-transition-period=20s"]
    };
    setup.config.set("k3s", "extra", extra);
    Ok(setup)
}

pub(super) fn run_test(site: &mut Site) -> Result<Passed> {
    site.power_on()?;
    site.see("both machines are ready", LONG, |answer, _| answer.machines.iter().all(Machine::is_ready))?;
    let (name, address) = (site.vm().name().to_owned(), new_system::address(site)?);
    site.provisioner.kubeconfig(&[])?;
    site.provisioner.ssh(&address, &format!("{SEGMENTS_TCP} off"))?;

    site.provisioner.ssh(&address, HOARD_MEMORY)?;
    let memory_s = await_condition(site, "node-pressure", "MemoryPressure")?;
    site.provisioner.ssh(&address, "systemctl stop hoard")?;
    site.see("it is ready again", AGENT, |_, seen| seen.is_ready())?;

    site.disk()?.fail_writes(true)?;
    let disk_s = await_condition(site, "system-disk-unusable", "/var has")?;
    let read_log = || Ok(site.provisioner.check(&["node", "logs", &name, "--unit", "kernel"], AGENT)?.stdout);
    let says_why = |log: &String| log.contains("I/O error");
    let log = poll(AGENT, read_log, says_why)?;
    ensure!(says_why(&log), "the kernel's log does not say why:\n{log}");
    say(&log);
    site.disk()?.fail_writes(false)?;
    let since = site.now();
    site.provisioner.check(&["node", "reboot", &name, "--yes"], AGENT)?;
    site.own_system(since)?;
    site.see("it is ready after the reboot", LONG, |_, seen| seen.is_ready())?;

    let nic_s = hung_nic::hang_until_reset(site, &address)?;
    verify_pods(site)?;
    site.one_install()?;
    passed(
        format!(
            "the NIC worked again after {nic_s} s; memory pressure was named after {memory_s} s, and write errors after {disk_s} s"
        ),
        json!({ "nic_s": nic_s, "memory_s": memory_s, "disk_s": disk_s }),
    )
}

/// Returns the seconds that it took.
fn await_condition(site: &mut Site, code: &str, words: &str) -> Result<u64> {
    let began_ms = clock_ms();
    let seen = site
        .see(code, AGENT, |_, seen| seen.find_condition(code).is_some_and(|it| it.message.contains(words)))?;
    ensure!(!seen.is_ready(), "it is ready despite {code}");
    let seconds = (clock_ms() - began_ms) / 1000;
    say(&format!("after {seconds} s:\n{}", site.provisioner.status_text()));
    Ok(seconds)
}

/// `muster verify` starts pods on both nodes, which call each other.
fn verify_pods(site: &mut Site) -> Result<()> {
    site.see("it is ready", LONG, |_, seen| seen.is_ready())?;
    site.provisioner.check(&["verify", "--timeout", "10m"], LONG).map(drop)
}
