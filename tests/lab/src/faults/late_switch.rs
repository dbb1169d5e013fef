//! Fault test `late-switch`: a server with two ports loses power, and its switch returns five minutes after it. It must
//! become ready without another boot, whichever port has the cable.

use super::machine::{AGENT, LONG, SWITCHING, passed};
use super::{MACHINES, Passed, say};
use crate::arguments::Inputs;
use crate::site::Site;
use crate::site::setup::Setup;
use anyhow::{Result, ensure};
use netns::stop;
use rig::lan::address;
use rig::vip::VIP;
use rig::wait::{clock_ms, poll};
use serde_json::json;
use std::time::Duration;

const SECOND_NIC: &str = "52:54:00:77:01:11";
const SWITCH_DELAY: Duration = Duration::from_secs(300);
/// Three times as long as the agent waits before it moves the address.
const NO_MOVE_WITHIN: Duration = Duration::from_secs(30);
/// Fails unless the unit reloads keepalived, and no address changes meanwhile.
const RELOAD_KEEPALIVED: &str =
    "timeout 15 ip -4 monitor address >/run/changes & systemctl reload-or-restart muster-vip
    wait; journalctl -u muster-vip | grep 'Reload complete'; test ! -s /run/changes";
const K3S_PROCESS: &str = "systemctl show --property=MainPID k3s";

/// `mac` lists both ports, as `muster up` writes it.
pub(super) fn setup(inputs: &Inputs) -> Result<Setup> {
    let mut setup = Setup::of(inputs, &MACHINES[..1])?;
    setup.declared[0].mac.push(SECOND_NIC.into());
    setup.config.machine(MACHINES[0]).insert("mac".into(), setup.declared[0].mac.clone().into());
    setup.config.set("k3s", "registration", format!("vip:{VIP}"));
    setup.config.set("k3s", "move_vip", true);
    setup.config.set("node", "network_files", vlan_files());
    Ok(setup)
}

pub(super) fn vlan_files() -> toml::Table {
    toml::toml! {
        "10-muster.network.d/vlan.conf" = "[Network]\nVLAN=storage"
        "20-storage.netdev" = "[NetDev]\nName=storage\nKind=vlan\n[VLAN]\nId=20"
    }
}

pub(super) fn run_test(site: &mut Site, seed: u64) -> Result<Passed> {
    site.vm_mut().move_cables(&[0])?;
    site.be_installed()?;
    wait_until_ready_on(site, 0)?;
    run_on_server(site, RELOAD_KEEPALIVED)?;

    // The trial of this gateway waits for the boot after the power cut, and must not take the outage for its own fault.
    site.lan.provisioner().ip(&["address", "add", &format!("{}/32", address(40)), "dev", "lo"])?;
    site.provisioner.edit(|config| config.set("network", "gateway", address(40).to_string()));
    site.provisioner.check(&["apply", "--yes"], LONG)?;
    let is_named = |text: &String| text.contains("it tries a change of `gateway`");
    let status = poll(AGENT, || Ok(site.provisioner.status_text()), is_named)?;
    ensure!(is_named(&status), "the status does not name the trial:\n{status}");

    let second_s = cut_power(site, 1, seed)?;
    run_on_server(site, &format!("ip route show default | grep -F 'via {} '", address(40)))?;

    let k3s = run_on_server(site, K3S_PROCESS)?;
    site.vm_mut().move_cables(&[0, 1])?;
    stop::pause(NO_MOVE_WITHIN)?;
    wait_until_ready_on(site, 1)?;
    ensure!(run_on_server(site, K3S_PROCESS)? == k3s, "a second cable has restarted k3s");
    site.vm_mut().move_cables(&[0])?;
    wait_until_ready_on(site, 0)?;
    say("a second cable changed nothing, and took over when the first was pulled");

    let first_s = cut_power(site, 0, seed)?;
    site.one_install()?;
    passed(
        format!("ready {first_s} s after the switch on its first port, and {second_s} s on its second"),
        json!({ "first_port_s": first_s, "second_port_s": second_s }),
    )
}

/// The cable goes into this port while the power is off. Returns the seconds from the switch's return to a ready server.
fn cut_power(site: &mut Site, port: usize, seed: u64) -> Result<u64> {
    site.vm_mut().power_cut(seed)?;
    site.vm_mut().cut_link()?;
    site.vm_mut().move_cables(&[port])?;
    let since = site.power_on()?;
    site.hear(since, SWITCHING, LONG)?;
    let booted = site.now();
    stop::pause(SWITCH_DELAY)?;
    site.vm_mut().plug_link()?;
    let returned_ms = clock_ms();
    wait_until_ready_on(site, port)?;
    let seconds = (clock_ms() - returned_ms) / 1000;
    let lines = site.vm().console().lines();
    ensure!(!lines.iter().any(|it| it.at_ms > booted.ms && it.text.contains("as PID 1")), "it has rebooted");
    say(&format!("ready on eth{port}, {seconds} s after the switch"));
    Ok(seconds)
}

/// Waits until only this port has the address, the virtual IP, flannel and the VLAN, and the server is ready.
pub(super) fn wait_until_ready_on(site: &mut Site, port: usize) -> Result<()> {
    site.see("it is ready", AGENT, |_, seen| seen.is_ready())?;
    let script = format!(
        "ip -br address; grep flannel-iface /etc/rancher/k3s/config.yaml | grep eth{port}
        ip -br address show eth{port} | grep -F {}/ | grep -F {VIP}/
        test -z \"$(ip -4 address show eth{})\"; test -e /sys/class/net/eth{port}/upper_storage",
        address(1),
        1 - port
    );
    println!("{}", poll(AGENT, || Ok(run_on_server(site, &script)), Result::is_ok)??);
    site.see("it is ready, with all its settings", AGENT, |_, seen| {
        let settings = &seen.evidence["settings"];
        seen.is_ready() && settings["trial"] == "passed" && settings["failures"].is_null()
    })
    .map(drop)
}

fn run_on_server(site: &Site, script: &str) -> Result<String> {
    site.provisioner.ssh(&address(1).to_string(), &format!("set -e; {script}"))
}
