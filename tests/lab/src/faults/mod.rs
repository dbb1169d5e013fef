//! `lab faults`: one machine with real firmware, the real provisioner and the real boot image goes through faults, and joins a
//! cluster of machines in containers. tests/lab/README.md lists the tests.

// what all tests use
/// Reads the marker and the partitions on a machine's disk.
mod disk;
/// What tests do with the machine in QEMU.
mod machine;
/// The other machines of the cluster.
mod servers;
/// Reads the variables in a machine's firmware.
mod variables;

// the tests
mod bystander;
mod custom_image;
mod factory_pc;
mod fatal_sysctl;
mod first_release;
mod hung_nic;
mod hung_system;
mod joins;
mod late_switch;
mod new_drivers;
mod new_system;
mod node_network;
mod nvidia;
mod odd_hardware;
mod ordinary_pc;
mod own_system;
mod power_button;
mod power_cut;
mod power_cycles;
mod real_pod;
mod rough_boot;
mod secrets;
mod shared_host;
mod sick_node;
mod spark;
mod usb_stick;

use crate::arguments::Faults;
use crate::site::setup::Setup;
use crate::site::{self, Site, parts};
use crate::{fleet, say};
use anyhow::{Context, Result, bail};
use muster_protocol::words;
use netns::stop;
use rig::guest::{Arch, Direct, ORDINARY_PC, Spec, Variant};
use rig::wait::clock_ms;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Instant;

/// The last one is the machine of all tests. The others are the servers of its cluster.
const MACHINES: [&str; 4] = ["mini-pc-1", "mini-pc-2", "mini-pc-3", "mini-pc-4"];

/// What is not real in these tests.
const STAND_INS: &[&str] = &[
    "hardware: QEMU (TCG) with the SMBIOS strings of a real mini PC, firmware OVMF; the cluster's servers are containers",
    "network: one bridge in network namespaces, dnsmasq as the foreign DHCP server",
    "disks: an NBD server with a volatile cache; a power cut is QEMU killed and unflushed writes kept, torn or lost",
    "k3s is a stand-in over a real etcd, with upstream Kubernetes only in `real-pod` and `sick-node`; Kata is a handful of files",
];

/// The result of a test that passed.
struct Passed {
    line: String,
    figures: Value,
}

words!(
    /// They run in this order, with the same machine. `Secrets` switches it off. Those after it run alone.
    FaultTest {
        RoughBoot = "rough-boot",
        PowerCut = "power-cut",
        Joins = "joins",
        PowerCycles = "power-cycles",
        HungSystem = "hung-system",
        PowerButton = "power-button",
        Secrets = "secrets",
        OwnSystem = "own-system",
        NewSystem = "new-system",
        CustomImage = "custom-image",
        Nvidia = "nvidia",
        Spark = "spark",
        FatalSysctl = "fatal-sysctl",
        NodeNetwork = "node-network",
        LateSwitch = "late-switch",
        UsbStick = "usb-stick",
        SharedHost = "shared-host",
        FirstRelease = "first-release",
        OrdinaryPc = "ordinary-pc",
        OddHardware = "odd-hardware",
        RealPod = "real-pod",
        SickNode = "sick-node",
        HungNic = "hung-nic",
        FactoryPc = "factory-pc",
        NewDrivers = "new-drivers",
        Bystander = "bystander",
    }
);

impl FaultTest {
    /// These take long, and need another cluster.
    fn runs_alone(self) -> bool {
        !Self::ALL.iter().take_while(|test| **test != Self::OwnSystem).any(|test| *test == self)
    }

    /// A site for this test and the following ones. Its machine is off.
    fn open(self, setup: &Setup, folder: &Path) -> Result<Site> {
        let mut site = Site::open(setup, &folder.join(self.word()))?;
        self.specs(setup, &site)?.into_iter().try_for_each(|spec| site.add_guest(spec))?;
        if matches!(self, Self::Bystander | Self::FactoryPc) {
            return Ok(site);
        }
        site.admit()?;
        servers::start(
            &mut site,
            matches!(self, Self::RealPod | Self::SickNode).then(real_pod::kubernetes).transpose()?,
        )?;
        Ok(site)
    }

    /// Its machines in QEMU.
    fn specs(self, setup: &Setup, site: &Site) -> Result<Vec<Spec>> {
        let mut spec = fleet::spec(setup.declared.last().context("no machine is declared")?, 0)?;
        match self {
            Self::OddHardware => return odd_hardware::specs(setup, site),
            Self::Bystander => return bystander::specs(site),
            Self::OwnSystem => own_system::hardware(&mut spec, site)?,
            Self::NodeNetwork => node_network::add_hardware(&mut spec),
            Self::FactoryPc => spec = factory_pc::add_hardware(spec, site)?,
            Self::NewDrivers => new_drivers::add_hardware(&mut spec),
            Self::UsbStick => spec.direct = Some(Direct::Stick(usb_stick::file(site))),
            // They boot several times, which is fastest with virtio.
            Self::NewSystem
            | Self::CustomImage
            | Self::FirstRelease
            | Self::FatalSysctl
            | Self::Nvidia
            | Self::Spark
            | Self::LateSwitch => {}
            Self::OrdinaryPc => spec = spec.with(ORDINARY_PC).with(&[Variant::NoSerialPort]),
            Self::RealPod => {
                spec = spec.with(ORDINARY_PC).with(&[Variant::NoSerialPort]);
                spec.memory_mib = real_pod::MEMORY_MIB;
            }
            Self::SickNode => spec = Spec { memory_mib: real_pod::MEMORY_MIB, ..spec.with(ORDINARY_PC) },
            _ => spec = spec.with(ORDINARY_PC),
        }
        Ok(vec![spec])
    }

    fn run(self, site: &mut Site, asked: &Faults, seed: u64) -> Result<Passed> {
        let is_soak = rig::is_soak() || asked.thorough;
        match self {
            Self::RoughBoot => rough_boot::run_test(site, is_soak),
            Self::PowerCut => power_cut::run_test(site, is_soak, seed),
            Self::Joins => joins::run_test(site),
            Self::PowerCycles => power_cycles::run_test(site, is_soak, seed),
            Self::HungSystem => hung_system::run_test(site, is_soak),
            Self::PowerButton => power_button::run_test(site),
            Self::OrdinaryPc => ordinary_pc::run_test(site),
            Self::OddHardware => odd_hardware::run_test(site),
            Self::RealPod => real_pod::run_test(site),
            Self::SickNode => sick_node::run_test(site),
            Self::HungNic => hung_nic::run_test(site),
            Self::Bystander => bystander::run_test(site),
            Self::FatalSysctl => fatal_sysctl::run_test(site),
            Self::NodeNetwork => node_network::run_test(site),
            Self::LateSwitch => late_switch::run_test(site, seed),
            Self::FactoryPc => factory_pc::run_test(site),
            Self::NewDrivers => new_drivers::run_test(site, &asked.inputs.bin),
            Self::Secrets => secrets::run_test(site),
            Self::SharedHost => shared_host::run_test(site),
            Self::UsbStick => usb_stick::run_test(site),
            Self::OwnSystem => own_system::run_test(site, &asked.inputs.bin, seed),
            Self::NewSystem => new_system::run_test(site, &asked.inputs.bin, is_soak, seed),
            Self::CustomImage => custom_image::run_test(site, &asked.inputs.bin),
            Self::Nvidia => nvidia::run_test(site, &asked.inputs.bin),
            Self::Spark => spark::run_test(site, &asked.inputs.bin, seed),
            Self::FirstRelease => first_release::run_test(site, &asked.inputs.bin, seed),
        }
    }
}

pub fn run(asked: &Faults) -> Result<bool> {
    let fault_tests = picked(&asked.only)?;
    let setup = setup(asked)?;
    let folder = site::clear(&asked.folder)?;
    let (seed, all, began) = (asked.seed.unwrap_or_else(clock_ms), fault_tests.len(), Instant::now());
    say(&format!("{all} fault tests, seed {seed}"));

    let (mut entries, mut failed, mut kept) = (Vec::new(), Vec::new(), None);
    for test in fault_tests {
        let mut site = kept.take().map_or_else(|| test.open(&setup, &folder), Ok)?;
        let began = Instant::now();
        let result = test.run(&mut site, asked, seed);
        if stop::requested() {
            bail!(stop::Stopped);
        }
        let (well, seconds) = (result.is_ok(), began.elapsed().as_secs_f64());
        let Passed { line, figures } = result.unwrap_or_else(|error| {
            site.print_last_lines();
            failed.push((test.word(), format!("{error:#}")));
            Passed { line: format!("{error:#}"), figures: Value::Null }
        });
        println!("{test:18} {}, {seconds:.0} s: {line}", if well { "passed" } else { "FAILED" });
        entries.push(
            json!({ "story": test, "well": well, "seconds": seconds, "line": line, "figures": figures }),
        );
        // After a failed test, the next one gets a new site.
        kept = well.then_some(site);
    }
    kept.filter(|_| !asked.keep).map(Site::remove_state).transpose()?;

    let seconds = began.elapsed().as_secs_f64();
    // CI may show only the end of the output.
    for (test, cause) in &failed {
        println!("{test} FAILED: {cause}");
    }
    let summary = match failed.len() {
        0 => format!("all {all} fault tests passed,"),
        count => format!("{count} of {all} fault tests FAILED,"),
    };
    println!("{summary} {seconds:.0} s in total, seed {seed}");
    let report = json!({ "seed": seed, "total_s": seconds, "stories": entries, "stand_ins": STAND_INS });
    site::write_report(&folder, &report)?;
    println!("logs:   {}/TEST/NAME.console, provisioner/serve.log, provisioner/muster.log", folder.display());
    Ok(failed.is_empty())
}

fn setup(asked: &Faults) -> Result<Setup> {
    if asked.only.contains(&FaultTest::OwnSystem) {
        return own_system::setup(&asked.inputs);
    }
    if asked.only.contains(&FaultTest::RealPod) {
        return real_pod::setup(&asked.inputs);
    }
    if asked.only.contains(&FaultTest::FirstRelease) {
        return first_release::setup_release("e636d78");
    }
    let mut setup = match asked.only[..] {
        [FaultTest::OddHardware] => odd_hardware::setup(&asked.inputs)?,
        [FaultTest::Spark] => spark::setup(&asked.inputs)?,
        [FaultTest::LateSwitch] => late_switch::setup(&asked.inputs)?,
        [FaultTest::HungNic] => hung_nic::setup(&asked.inputs)?,
        [FaultTest::SickNode] => return sick_node::setup(&asked.inputs),
        [FaultTest::NewDrivers] => return new_drivers::setup(),
        [FaultTest::FactoryPc] => {
            let mut setup = Setup::of(&asked.inputs, &MACHINES[..1])?;
            setup.config.machines().clear();
            setup
        }
        [FaultTest::Bystander] => bystander::setup(Setup::of(&asked.inputs, &MACHINES[..1])?),
        [FaultTest::OrdinaryPc | FaultTest::NodeNetwork] => {
            Setup::of(&asked.inputs, &[MACHINES[0], MACHINES[3]])?
        }
        [FaultTest::FatalSysctl] => Setup::of(&asked.inputs, &MACHINES)?,
        [one] if one.runs_alone() => Setup::of(&asked.inputs, &MACHINES[..1])?,
        _ => Setup::of(&asked.inputs, &MACHINES)?,
    };
    setup.builds.push(parts::all(&asked.inputs.bin, Arch::X86_64, &setup.config, None)?);
    Ok(setup)
}

fn picked(only: &[FaultTest]) -> Result<Vec<FaultTest>> {
    if let Some(one) = only.iter().find(|one| only.len() > 1 && one.runs_alone()) {
        bail!("{one} cannot be combined with other tests");
    }
    let by_default = |one: &FaultTest| only.is_empty() && !one.runs_alone();
    Ok(FaultTest::ALL.iter().copied().filter(|one| by_default(one) || only.contains(one)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_tests_run_in_their_own_order_and_own_system_runs_alone() {
        use FaultTest::{HungSystem, OwnSystem, PowerCut};
        assert_eq!(picked(&[HungSystem, PowerCut]).unwrap(), [PowerCut, HungSystem]);
        assert_eq!(picked(&[]).unwrap(), FaultTest::ALL[..7]);
        assert!(picked(&[OwnSystem, PowerCut]).is_err());
    }
}
