//! Four unknown machines, one of them with Windows, become a cluster. The operator only answers `muster up`.

/// Seven machines with every default, under `sudo`.
mod defaults;
/// The README's first steps, with the package in a clean Debian.
pub(crate) mod first_steps;
/// Commands name a missing GPU driver, and CUDA that does not start.
mod gpu_drivers;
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
/// The operator takes minutes to answer, and the service restarts meanwhile.
mod slow_operator;
/// Seven empty machines are installed, two of them DGX Sparks.
mod sparks;
/// The disks have no serial numbers.
mod unnumbered_disks;
/// The first steps after `make install`, with a QEMU guest.
mod virtual_machine;

use rig::cluster::Cluster;
use rig::dialogue::{Answers, Shown, TABLE, converse, is_question};
use rig::first_install::{
    WINDOWS, add_real_agent, install_on_provisioner, muster_command, start_mirror, write_dist,
};
pub(crate) use rig::first_install::{add_machines, put_windows};
use rig::terminal::Terminal;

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
    let ended =
        converse(cluster, terminal, machines, answers, |(Shown::Line(line) | Shown::Question(line))| {
            stops(line)
        });
    println!("{}", terminal.lines().join("\n"));
    ended.unwrap()
}
