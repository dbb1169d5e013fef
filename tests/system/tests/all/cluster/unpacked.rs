//! The power fails just after k3s has unpacked itself. A container loses no writes, so the test truncates the files.

use super::Watched;
use std::fs;
use std::path::Path;

const DATA: &str = "var/lib/rancher/k3s/data";

pub(super) fn k3s_starts_after_a_power_cut_that_truncated_what_it_had_unpacked(cluster: &Watched) {
    cut_power(cluster, &["k3s", "runc", ".sha256sums"]);

    // As in an upgrade: this version is not unpacked yet, and another command runs before k3s's unit does.
    cluster.machine(1).rename(DATA, &format!("{DATA}-before"));
    cluster.machine(1).kubectl(&["get", "nodes"]).unwrap();
    cut_power(cluster, &["runc"]);
}

fn cut_power(cluster: &Watched, lost: &[&str]) {
    cluster.machine(1).power_off();
    truncate(&cluster.machine(1).dir, lost);
    cluster.machine(1).power_on();
    cluster.wait("it is ready again", || cluster.machine(1).is_ready());
    assert_eq!(cluster.machine(1).said("exec format error"), 0);
}

/// Empties these files of the k3s that was unpacked last on the machine with this root.
pub(crate) fn truncate(root: &Path, lost: &[&str]) {
    let current = fs::read_link(root.join(DATA).join("current")).unwrap();
    let bin = root.join(current.strip_prefix("/").unwrap()).join("bin");
    lost.iter().for_each(|name| fs::write(bin.join(name), "").unwrap());
}
