//! Ends a run: switches everything off, searches its files for secrets, and writes `report.json`.

use super::Run;
use crate::secrets::{self, Canary};
use crate::site::{Site, write_report};
use anyhow::{Context, Result};
use muster_protocol::ids::Digest;
use rig::status;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::path::Path;

/// What is not real in any run.
const STAND_INS: [&str; 3] = [
    "hardware: QEMU machines with the SMBIOS strings of the real products",
    "hardware: one or two virtual CPUs each; kernels get `no_timer_check`, `init_on_alloc=0` and a list of `lsm` without BPF from SMBIOS",
    "network: one bridge in network namespaces, dnsmasq as the foreign DHCP server",
];

impl Run<'_> {
    /// Returns whether there were no complaints.
    pub(super) fn finish(mut self, mut complaints: Vec<String>) -> Result<bool> {
        self.site.switch_off();
        let Site { last, declared, .. } = &self.site;
        let canary =
            secrets::search(&self.site.dir, declared, &|name| last.is_ready(name), &self.reinstalled)?;
        complaints.extend(canary.found.iter().map(|found| format!("search for secrets: {found}")));

        println!();
        last.machines.iter().for_each(|machine| self.site.print_stages(machine));
        println!("\n{}", canary.line());
        self.left_out.iter().for_each(|left_out| println!("skipped: {left_out}"));
        complaints.iter().for_each(|complaint| println!("FAILED: {complaint}"));
        if complaints.is_empty() {
            let took = self.site.seconds(last.machines.iter().filter_map(first_ready_ms).max().unwrap_or(0));
            println!("all {} machines became ready {took:.0} s after power-on", declared.len());
        }
        write_report(&self.site.dir, &self.report(&canary)?)?;
        let folder = self.site.dir.display();
        println!("logs:   {folder}/NAME.console (each machine's console, with timestamps)");
        println!("        tcpdump -nr {folder}/lan.pcap 'port 67 or port 4011 or port 69'");
        println!("        {folder}/dnsmasq.log, provisioner/serve.log, provisioner/muster.log");
        if complaints.is_empty() && !self.asked.keep {
            self.site.remove_state()?;
        }
        Ok(complaints.is_empty())
    }

    fn report(&self, canary: &Canary) -> Result<Value> {
        let Site { last, declared, .. } = &self.site;
        let mut stand_ins = BTreeSet::from(STAND_INS.map(String::from));
        stand_ins.extend(last.stand_ins.clone());
        // `muster fetch` takes what it downloads for the releases.
        stand_ins.extend(self.asked.stand_in.then(|| "k3s and Kata: stand-ins from a mirror".into()));
        let (mut entries, mut consoles) = (Vec::new(), Map::new());
        for (machine, declared) in self.site.guests.iter().zip(declared) {
            let (name, spec) = (machine.name(), machine.spec());
            let seen = last.machine(name).cloned().unwrap_or_default();
            stand_ins.extend(seen.stand_ins);
            stand_ins.extend(spec.hardware.stand_in.map(|what| format!("{name}: {what}")));
            consoles.insert(name.into(), sha256(machine.console().file())?.into());
            entries.push(json!({
                "name": name,
                "class": { "declared": declared.class, "detected": seen.class.detected },
                "architecture": seen.architecture.as_deref().unwrap_or(spec.arch.word()),
                "address": seen.address,
                "state": seen.state.as_deref().unwrap_or("not heard of"),
                "evidence": seen.evidence,
                "taints": seen.taints,
                "stages": seen.stages,
            }));
        }
        let capture = self.site.lan.capture().map(|capture| sha256(capture.file())).transpose()?;
        Ok(json!({
            "machines": entries,
            "etcd": last.etcd.clone().unwrap_or_default(),
            "stand_ins": stand_ins,
            "digests": { "capture": capture, "consoles": consoles },
            "canary": canary,
            "lan_status_ms": self.lan_ms,
            "k3s_restart_s": self.k3s_restart_s,
            "left_out": self.left_out,
        }))
    }
}

fn first_ready_ms(machine: &status::Machine) -> Option<u64> {
    machine.stages.iter().filter(|stage| stage.step == "ready").filter_map(|stage| stage.at_unix_ms).min()
}

fn sha256(file: &Path) -> Result<String> {
    let bytes = std::fs::read(file).with_context(|| format!("reading {}", file.display()))?;
    Ok(Digest::of(&bytes).to_string())
}
