//! The power fails just after k3s has unpacked itself. A container loses no writes, so the test truncates the files.

use super::Lab;
use std::fs;
use std::path::Path;

const DATA: &str = "var/lib/rancher/k3s/data";

#[test]
fn k3s_starts_after_a_power_cut_that_truncated_what_it_had_unpacked() {
    let Some(mut lab) = Lab::new('n', 1) else { return };
    lab.power_on(1);
    lab.wait("it is ready", |lab| lab.is_ready(1));
    cut_power(&mut lab, &["k3s", "runc", ".sha256sums"]);

    // As in an upgrade: this version is not unpacked yet, and another command runs before k3s's unit does.
    lab.machine(1).rename(DATA, &format!("{DATA}-before"));
    lab.machine(1).kubectl(&["get", "nodes"]).unwrap();
    cut_power(&mut lab, &["runc"]);
}

fn cut_power(lab: &mut Lab, lost: &[&str]) {
    lab.power_off(1);
    truncate(&lab.machine(1).folder, lost);
    lab.power_on(1);
    lab.wait("it is ready again", |lab| lab.is_ready(1));
    assert_eq!(lab.machine(1).said("exec format error"), 0);
}

/// Empties these files of the k3s that was unpacked last on the machine with this root.
pub(crate) fn truncate(root: &Path, lost: &[&str]) {
    let current = fs::read_link(root.join(DATA).join("current")).unwrap();
    let bin = root.join(current.strip_prefix("/").unwrap()).join("bin");
    lost.iter().for_each(|name| fs::write(bin.join(name), "").unwrap());
}
