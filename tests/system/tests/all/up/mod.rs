//! Four unknown machines, one of them with Windows, become a cluster. The operator only answers `muster up`.

/// Seven machines with every default, under `sudo`.
mod defaults;
/// The README's first steps, with the package in a clean Debian.
pub(crate) mod first_steps;
/// `muster up` is killed at each step.
mod killed;
/// Later runs grow and repair the cluster.
mod later_runs;
/// The operator brings a CNI plugin.
mod own_cni;
/// An RTX host with an empty disk is installed.
mod rtx_host;
/// The install without a terminal.
mod scripted;
/// The disks have no serial numbers.
mod unnumbered_disks;
/// The first steps after `make install`, with a QEMU guest.
mod virtual_machine;

use netns::{Netns, must};
use rig::child::{Child, input};
use rig::cluster::Cluster;
use rig::config::{Declared, name};
use rig::container::{Container, Disk};
use rig::downloads::{MIRROR, add_kata_release, serve_k3s_release};
use rig::lan::{dhcp, mac};
use rig::programs::{built, node_image, strip};
use rig::terminal::Terminal;
use rig::wait::{poll_every, wait};
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// The machine that has Windows.
const WINDOWS: u8 = 2;
const TABLE: &str = "Accept the table";
const POWER_ON: &str = "Press Enter when all of them are listed.";

/// An answer, and the beginning of its question. Every other question gets its default.
type Answers<'a> = &'a [(&'a str, &'a str)];

const USUAL: Answers<'static> = &[
    ("Trust this clock", "y"),
    ("Are these all yours", "y"),
    ("Does the screen", "y"),
    ("DHCP range", "100-199"),
    ("Type \"erase nvme0n1\"", "erase nvme0n1"),
];

pub(crate) fn add_machines(cluster: &mut Cluster, kubernetes: Option<&PathBuf>) {
    cluster.lan.start_dhcp(&dhcp::servers()).unwrap();
    for n in 1..=4 {
        let declared = Declared { mac: vec![mac(n).to_string()], ..Declared::new(&name(n), "", "") };
        cluster.add_container(&declared, Disk::Blank).unwrap().kubernetes = kubernetes.cloned();
    }
    put_windows(cluster.machine(WINDOWS));
}

/// Writes what `make dist` does. `muster` looks for the agent and the parts of the images beside itself.
fn write_dist(dist: &Path) {
    rig::images::real_parts(dist, &node_image().unwrap());
    std::fs::hard_link(built("muster"), dist.join("muster")).unwrap();
}

/// Adoption runs the agent, so the placeholder of [`write_dist`] does not do.
fn add_real_agent(dist: &Path) {
    strip("muster-agent", &dist.join(format!("muster-agent-{}", std::env::consts::ARCH)));
}

/// Serves stand-ins for this k3s and for the default Kata on `host`.
fn start_mirror(cluster: &Cluster, host: &Netns, k3s: &str) -> Child {
    let releases = cluster.dir.join("releases");
    add_kata_release(&releases, "4.1.0");
    serve_k3s_release(host, &releases, k3s)
}

/// Installs Muster on the rig's provisioner, and returns the mirror.
fn install_on_provisioner(cluster: &Cluster, k3s: &str) -> Child {
    write_dist(&cluster.dir.join("dist"));
    cluster.provisioner.use_program(&cluster.dir.join("dist/muster")).unwrap();
    start_mirror(cluster, &cluster.provisioner.netns, k3s)
}

/// `muster ARGS` with that mirror, and without the SSH keys of whoever runs the test.
fn muster_command(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = cluster.provisioner.muster(args);
    command.env("MUSTER_RELEASES", MIRROR).env("HOME", &cluster.provisioner.dir).env_remove("SUDO_USER");
    command
}

/// Windows's partitions and the signatures of its file systems, without its files.
pub(crate) fn put_windows(machine: &Container) {
    let table = "label: gpt\nstart=1MiB, size=100MiB, type=uefi\nsize=16MiB, type=E3C9E316-0B5C-4DB8-817D-F92DF00215AE\n\
                 type=EBD0A0A2-B9E5-4433-87C0-68B6B72699C7\n";
    must(Command::new("sfdisk").arg("--quiet").arg(machine.disk_path()).stdin(input(table)));
    let disk = File::options().write(true).open(machine.disk_path()).unwrap();
    disk.write_all_at(b"FAT32   ", (1 << 20) + 82).unwrap();
    disk.write_all_at(b"NTFS    ", (117 << 20) + 3).unwrap();
}

/// Plays the operator until the program ends, and returns its exit code. `None` if `stops` has accepted a line before that.
pub(crate) fn operate(
    cluster: &Cluster,
    terminal: &Terminal,
    answers: Answers<'_>,
    stops: impl FnMut(&str) -> bool,
) -> Option<i32> {
    operate_with(cluster, terminal, &[1, 2, 3, 4], answers, stops)
}

/// The same for an operator who powers on only these machines.
fn operate_with(
    cluster: &Cluster,
    terminal: &Terminal,
    machines: &[u8],
    answers: Answers<'_>,
    mut stops: impl FnMut(&str) -> bool,
) -> Option<i32> {
    let windows = || cluster.machine(WINDOWS).disk_path().metadata().unwrap();
    let (mut read, mut answered, began, before) = (0, None, Instant::now(), windows());
    let mut answers: Vec<_> = answers.iter().collect();
    let ended = poll_every(Duration::from_millis(50), || {
        let (ended, lines) = (terminal.program.ended(), terminal.lines());
        let (last, complete) = lines.split_last().unwrap();
        anyhow::ensure!(began.elapsed() < 3 * rig::wait::LIMIT, "it does not end:\n{}", lines.join("\n"));
        for line in complete.iter().skip(read) {
            read += 1;
            if stops(line) {
                return Ok(Some(None));
            }
            if line.ends_with(POWER_ON) {
                power_on(cluster, terminal, machines);
            }
        }
        if is_question(last) && answered != Some(lines.len()) {
            let repeats = complete
                .iter()
                .filter(|line| line.starts_with(last.split(['[', ':']).next().unwrap().trim()));
            anyhow::ensure!(repeats.count() < 20, "no answer is accepted");
            if stops(last) {
                return Ok(Some(None));
            }
            if last.starts_with("Type \"erase") && machines.contains(&WINDOWS) {
                assert_eq!(
                    windows().mtime_nsec(),
                    before.mtime_nsec(),
                    "nothing is written before the answer"
                );
            }
            let given = answers.iter().position(|(question, _)| last.starts_with(question));
            let usual = || USUAL.iter().find(|(question, _)| last.starts_with(question));
            terminal
                .enter(given.map(|at| answers.remove(at)).or_else(usual).map_or("", |(_, answer)| answer));
            answered = Some(lines.len());
        }
        Ok(ended.map(|status| status.code()))
    });
    let screen = terminal.lines().join("\n");
    println!("{screen}");
    ended.unwrap()
}

fn is_question(line: &str) -> bool {
    ["]: ", "[y/N] ", "\": ", "100-199: "].iter().any(|end| line.ends_with(end))
}

/// One after the other, so that they get the names of their containers.
fn power_on(cluster: &Cluster, terminal: &Terminal, machines: &[u8]) {
    for machine in machines.iter().map(|n| cluster.machine(*n)).filter(|machine| !machine.is_on()) {
        machine.netboot();
        machine.power_on();
        wait("the machine is listed", || terminal.raw().contains(&mac(machine.n).to_string()));
    }
    terminal.enter("");
}
