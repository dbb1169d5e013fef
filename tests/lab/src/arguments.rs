//! The command line of `lab`.

use crate::faults::FaultTest;
use anyhow::{Result, bail};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Parser, value_parser};
use rig::guest::Arch;
use std::ffi::OsString;
use std::path::PathBuf;

const EXAMPLE: &str = "examples/cluster.toml";

/// A virtual LAN with machines in QEMU. See docs/testing.md
#[derive(Debug, Parser)]
#[command(name = "lab", flatten_help = true, args_override_self = true)]
pub enum Asked {
    /// Start seven machines and wait for a ready cluster; what `make lab` runs
    #[command(alias = "demo")]
    Cluster(ClusterRun),
    /// Run the fault tests on one machine; what `scripts/test.sh firmware` runs
    Faults(Faults),
    /// Measure the time from power-on to `waiting` with one machine; part of `make bench`
    Waiting {
        #[command(flatten)]
        inputs: Inputs,
        /// Number of runs; the median is printed too
        #[arg(long, value_name = "N", default_value_t = 3)]
        runs: u32,
    },
    /// Start the LAN and machines, print their consoles, and read commands from stdin, until Ctrl-C
    Up(Up),
    /// Like `up`, but run a command at 10.77.0.1, and exit with its exit code
    Run {
        #[command(flatten)]
        up: Up,
        #[arg(required = true, trailing_var_arg = true)]
        command: Vec<OsString>,
    },
    /// Boot one machine, and print its console
    Boot(Boot),
}

#[derive(Debug, Args)]
pub struct Inputs {
    /// The cluster configuration
    #[arg(long, value_name = "FILE", default_value = EXAMPLE)]
    pub config: PathBuf,
    /// The directory with muster and its agent
    #[arg(long, value_name = "DIR", default_value = "target/programs")]
    pub bin: PathBuf,
}

#[derive(Debug, Args)]
pub struct ClusterRun {
    #[command(flatten)]
    pub inputs: Inputs,
    /// Only these machines
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    pub only: Vec<String>,
    /// All machines, even if this host has to emulate them on fewer than 4 CPUs
    #[arg(long)]
    pub all: bool,
    /// Unplug this machine's cable: the run must fail and name the machine
    #[arg(long, value_name = "NAME")]
    pub pull_cable: Option<String>,
    /// Keep the disks and the provisioner's state in target/lab-cluster
    #[arg(long)]
    pub keep: bool,
    /// Fail unless all machines are ready within this time [default: 20; with a real k3s 60]
    #[arg(long, value_name = "N")]
    pub minutes: Option<u64>,
    /// Install the k3s in this directory, laid out like a release, instead of the stand-in
    #[arg(long, value_name = "DIR")]
    pub k3s: Option<PathBuf>,
    /// Download k3s and Kata with `muster fetch`, from GitHub or from MUSTER_RELEASES; the machines then need nested KVM
    #[arg(long, conflicts_with_all = ["k3s", "upgrade"])]
    pub fetch: bool,
    /// MUSTER_RELEASES has stand-ins, so expect no pods and no KVM
    #[arg(long, requires = "fetch")]
    pub stand_in: bool,
    /// Leave Kata out, so the machines need no nested KVM
    #[arg(long, requires = "fetch")]
    pub no_kata: bool,
    /// Use what `muster up` proposes for three servers: a virtual IP, `fast_failover` and all of k3s's add-ons
    #[arg(long)]
    pub up_defaults: bool,
    /// CPUs per machine [default: 1; with a real k3s 2]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub cpus: Option<u32>,
    /// Memory per machine [default: 1280 to 1536; with a real k3s 2048 to 3072]
    #[arg(long = "memory", value_name = "MIB", value_parser = value_parser!(u32).range(1..))]
    pub memory_mib: Option<u32>,
    /// Reinstall this machine once all are ready
    #[arg(long, value_name = "NAME")]
    pub reinstall: Option<String>,
    /// Replace this machine's disk and reinstall it; concurrently with --reinstall unless both are servers
    #[arg(long, value_name = "NAME")]
    pub swap_disk: Option<String>,
    /// Then upgrade the cluster to the k3s in this directory
    #[arg(long, value_name = "DIR")]
    pub upgrade: Option<PathBuf>,
    /// Then wipe all servers, and restore the cluster from a worker's snapshot
    #[arg(long)]
    pub restore: bool,
    /// After the checks, keep the cluster running and print how to log in, until Ctrl-C
    #[arg(long)]
    pub hold: bool,
}

#[derive(Debug, Args)]
pub struct Faults {
    #[command(flatten)]
    pub inputs: Inputs,
    /// Only these tests; each one after `secrets` in tests/lab/README.md runs alone
    #[arg(long, value_name = "TEST,..", value_delimiter = ',', value_parser = fault_test())]
    pub only: Vec<FaultTest>,
    /// Keep the disks and the provisioner's state
    #[arg(long)]
    pub keep: bool,
    /// The same as MUSTER_SOAK=1
    #[arg(long, hide = true)]
    pub thorough: bool,
    /// Reproduce the lost writes of an earlier run [default: a new seed, which is printed]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Where the tests write their files; cleared first
    #[arg(long, value_name = "DIR", default_value = "target/faults")]
    pub folder: PathBuf,
}

#[derive(Debug, Args)]
pub struct Up {
    /// The machines
    #[arg(long, value_name = "FILE", default_value = EXAMPLE)]
    pub config: PathBuf,
    /// Only these machines
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    pub only: Vec<String>,
    /// Where disks, consoles and capture go
    #[arg(long, value_name = "DIR", default_value = "target/lab")]
    pub folder: PathBuf,
    /// A shell command to keep running at 10.77.0.1
    #[arg(long, value_name = "CMD")]
    pub provisioner: Option<String>,
    /// Leave the machines switched off; `on NAME` starts one
    #[arg(long)]
    pub off: bool,
}

#[derive(Debug, Args)]
pub struct Boot {
    /// The EFI program to boot, by UEFI PXE from a dnsmasq
    #[arg(long, value_name = "FILE", group = "source")]
    pub uki: Option<PathBuf>,
    /// The firmware runs that program without a network
    #[arg(long)]
    pub direct: bool,
    /// Boot this kernel instead
    #[arg(long, value_name = "FILE", group = "source", requires = "initrd")]
    pub kernel: Option<PathBuf>,
    #[arg(long, value_name = "FILE", requires = "kernel", conflicts_with_all = ["uki", "provisioner"])]
    pub initrd: Option<PathBuf>,
    /// That kernel's command line
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub append: Option<String>,
    /// Netboot from this shell command instead, which runs at 10.77.0.1
    #[arg(long, value_name = "CMD", group = "source")]
    pub provisioner: Option<String>,
    /// x86_64 or aarch64
    #[arg(long, default_value = "x86_64", value_parser = arch)]
    pub arch: Arch,
    #[arg(long, default_value = "52:54:00:00:00:11")]
    pub mac: String,
    #[arg(long)]
    pub class: Option<String>,
    #[arg(long = "memory", value_name = "MIB", default_value_t = 1024)]
    pub memory_mib: u32,
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub cpus: u32,
    /// 0: no disk
    #[arg(long = "disk", value_name = "GIB", default_value_t = 32)]
    pub disk_gib: u64,
    #[arg(long)]
    pub nvme: bool,
    #[arg(long)]
    pub network_first: bool,
    /// Exit after this many seconds
    #[arg(long, value_name = "N", default_value_t = 120)]
    pub seconds: u64,
    /// Exit as soon as the console shows this text; fail if it does not
    #[arg(long, value_name = "WORDS", allow_hyphen_values = true)]
    pub until: Option<String>,
    /// Where disks, consoles and capture go
    #[arg(long, value_name = "DIR", default_value = "target/lab")]
    pub folder: PathBuf,
}

fn fault_test() -> impl TypedValueParser<Value = FaultTest> {
    PossibleValuesParser::new(FaultTest::ALL.iter().map(|test| test.word())).try_map(|word| word.parse())
}

fn arch(text: &str) -> Result<Arch> {
    match text {
        "x86_64" | "amd64" | "x64" => Ok(Arch::X86_64),
        "aarch64" | "arm64" => Ok(Arch::Aarch64),
        _ => bail!("expected x86_64 or aarch64"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_usage_is_exit_code_2() {
        let code = |line: &str| Asked::try_parse_from(line.split(' ')).err().map(|error| error.exit_code());
        assert_eq!(code("lab boot --uki x.efi --direct --arch arm64"), None);
        assert_eq!(code("lab faults --only power-cut,hung-system --seed 7"), None);
        assert_eq!((code("lab demo --all"), code("lab faults --thorough")), (None, None), "the old names");
        for wrong in
            ["boot --uki x --provisioner p", "boot --kernel k", "cluster --cpus 0", "faults --only x", "run"]
        {
            assert_eq!(code(&format!("lab {wrong}")), Some(2), "{wrong}");
        }
    }
}
