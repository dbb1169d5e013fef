//! Reads the machines in a `cluster.toml`, and chooses the lab's hardware for each by its class.

use anyhow::{Result, bail, ensure};
use rig::config::{Config, Declared};
use rig::guest::hardware::{DGX_SPARK, NUC, THINKCENTRE, WORKSTATION};
use rig::guest::{Arch, Bus, DiskSpec, First, Hardware, NicModel, NicSpec, ORDINARY_PC, Spec, Variant};
use std::path::Path;

pub(crate) fn read(file: &Path) -> Result<Vec<Declared>> {
    Ok(Config::read(file)?.declared())
}

/// Returns the machines with these names, in the file's order, or all if there are no names.
pub(crate) fn pick(all: Vec<Declared>, names: &[String]) -> Result<Vec<Declared>> {
    if let Some(unknown) = names.iter().find(|name| all.iter().all(|machine| machine.name != **name)) {
        let known: Vec<&str> = all.iter().map(|machine| &*machine.name).collect();
        bail!("no machine `{unknown}`\nhint: the machines are {}", known.join(", "));
    }
    Ok(all.into_iter().filter(|machine| names.is_empty() || names.contains(&machine.name)).collect())
}

/// All servers, and one worker of each class that no machine before it has.
pub(crate) fn one_of_each(all: &[Declared]) -> Vec<String> {
    let is_new = |place: usize| all[..place].iter().all(|before| before.class != all[place].class);
    let kept = (0..all.len()).filter(|place| all[*place].role == "server" || is_new(*place));
    kept.map(|place| all[place].name.clone()).collect()
}

/// The hardware of the chosen machines.
pub(crate) fn specs(all: &[Declared], chosen: &[Declared]) -> Result<Vec<Spec>> {
    let placed = all.iter().enumerate().filter(|(_, machine)| chosen.contains(machine));
    let varied =
        |spec: Spec, place| if spec.arch == Arch::X86_64 { spec.with(variants(place)) } else { spec };
    placed.map(|(place, machine)| Ok(varied(spec(machine, place)?, place))).collect()
}

/// What the x86-64 machine at this position of the file has besides, or instead of, virtio devices.
fn variants(place: usize) -> &'static [Variant] {
    match place {
        0 => ORDINARY_PC,
        1 => &[Variant::Disk(Bus::Scsi)],
        3 => &[Variant::Display, Variant::Disk(Bus::Nvme4k)],
        6 => &[Variant::Nic(NicModel::Intel), Variant::SecondPort, Variant::LateLink],
        _ => &[],
    }
}

/// Muster by itself installs only on disks of 24 GiB or more. The file behind the disk is sparse.
const DISK: u64 = 32 << 30;

/// `place` is the machine's position in the file. Products and disk buses alternate, so that a run has both kinds.
pub(crate) fn spec(machine: &Declared, place: usize) -> Result<Spec> {
    ensure!(!machine.mac.is_empty(), "machine `{}` has no MAC", machine.name);
    let even = place.is_multiple_of(2);
    let server = machine.role == "server";
    let (arch, hardware, bus): (Arch, Hardware, Bus) = match &*machine.class {
        "mini-pc" if even => (Arch::X86_64, THINKCENTRE, Bus::Virtio),
        // Not on servers: etcd was not yet tested enough on emulated NVMe. The boot takes as long as with virtio.
        "mini-pc" => (Arch::X86_64, NUC, if server { Bus::Virtio } else { Bus::Nvme }),
        "dgx-spark" => (Arch::Aarch64, DGX_SPARK, if even { Bus::Virtio } else { Bus::Nvme }),
        "rtx-host" => (Arch::X86_64, WORKSTATION, Bus::Virtio),
        other => bail!("machine `{}`: the lab has no hardware of class `{other}`", machine.name),
    };
    let serial = machine.serial.clone().unwrap_or_else(|| format!("LAB{:04}", place + 1));
    let nic = |mac: &String| NicSpec { mac: mac.clone(), model: NicModel::Virtio, has_cable: true };
    Ok(Spec {
        name: machine.name.clone(),
        arch,
        nics: machine.mac.iter().map(nic).collect(),
        late_link: false,
        display: false,
        serial_port: true,
        hardware,
        uuid: format!("6d757374-6572-4c61-8062-{:012x}", place + 1),
        disks: vec![DiskSpec { bus, size: DISK, serial: format!("DISK-{serial}") }],
        serial,
        memory_mib: if server { 1536 } else { 1280 },
        cpus: 1,
        first: First::Disk,
        http: boots_by_http(place),
        clock_error_s: clock_error_s(place),
        direct: None,
    })
}

/// One machine of each architecture, but not the one whose firmware tries the network at every start.
fn boots_by_http(place: usize) -> bool {
    matches!(place, 2 | 4)
}

/// Two of the servers start with a wrong clock, as some real machines do.
fn clock_error_s(place: usize) -> i64 {
    match place {
        0 => -90,
        1 => 40,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Vec<Declared> {
        Config::example(|_| true).declared()
    }

    #[test]
    fn the_example_is_five_x86_machines_and_two_arm_ones() {
        let all = example();
        let specs = specs(&all, &all).unwrap();
        let arm: Vec<&str> = specs.iter().filter(|s| s.arch == Arch::Aarch64).map(|s| &*s.name).collect();
        assert_eq!((specs.len(), arm), (7, vec!["dgx-spark-1", "dgx-spark-2"]));
        assert_eq!(specs[0].serial, "PF-0001");
        let mut serials: Vec<&String> = specs.iter().map(|s| &s.serial).collect();
        serials.sort();
        serials.dedup();
        assert_eq!(serials.len(), 7);
    }

    #[test]
    fn a_slow_host_gets_all_servers_and_one_worker_of_each_other_class() {
        let few = one_of_each(&example());
        assert_eq!(few, ["mini-pc-1", "mini-pc-2", "mini-pc-3", "dgx-spark-1", "rtx-host"]);
    }

    #[test]
    fn an_unknown_name_is_refused_with_the_known_ones() {
        let error = pick(example(), &["mini-pc-9".into()]).unwrap_err().to_string();
        assert!(error.contains("`mini-pc-9`") && error.contains("mini-pc-1"), "{error}");
    }
}
