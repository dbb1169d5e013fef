//! Fault test `shared-host`: the provisioner has a second port in the LAN, and a web server on port 80.

use super::Passed;
use super::machine::passed;
use crate::site::Site;
use anyhow::{Result, anyhow, ensure};
use netns::said;
use rig::lan::PROVISIONER;
use serde_json::json;
use std::io::ErrorKind;
use std::net::TcpListener;

pub(super) fn run_test(site: &mut Site) -> Result<Passed> {
    site.provisioner.try_stop()?;
    let (port, _) = site.lan.add_second_provisioner_port()?;
    // Firmware keeps the later ARP reply, which is usually that of Wi-Fi. Dropping the other one makes that certain.
    let rule = format!("iifname != {} arp operation reply arp saddr ip {PROVISIONER} drop", port.name());
    let table =
        format!("table bridge late {{ chain f {{ type filter hook forward priority 0; {rule}; }}; }}");
    said(site.lan.hub().command("nft").arg(table))?;
    let host = site.lan.provisioner().clone();
    said(host.command("nft").arg("table ip seen { chain in { type filter hook input priority 0; iifname eth1 udp dport { 69, 4011 } counter; }; }"))?;
    let web_server =
        host.run(|| TcpListener::bind("0.0.0.0:80")).join().map_err(|_| anyhow!("a thread panicked"))??;
    web_server.set_nonblocking(true)?;
    site.provisioner.try_serve()?;

    site.be_installed()?;
    site.one_install()?;
    let counter = said(host.command("nft").arg("list table ip seen"))?;
    ensure!(!counter.contains("packets 0 "), "the firmware has not used the second port");
    let is_unvisited = web_server.accept().is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
    ensure!(is_unvisited, "the machine has connected to the web server");
    passed(
        "it booted through the provisioner's second port, and was installed without port 80".into(),
        json!({ "second_port_bytes": port.received()? }),
    )
}
