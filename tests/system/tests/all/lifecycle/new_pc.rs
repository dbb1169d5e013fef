//! A new PC with Windows replaces a dead server. Then the old one is switched on again, and erased.

use super::{Needs, Row, Site};
use crate::up::put_windows;
use rig::container::Container;
use std::fs;

pub(super) const ROW: Row =
    Row { name: "new_pc", needs: Needs { three_servers: true, ..Needs::ONE_SERVER }, run };

/// The server that created the cluster.
const DEAD: &str = "mini-pc-1";
const NEW_PC: u8 = 6;

fn run(site: &mut Site) {
    site.plug_in_pc(NEW_PC);
    let muster = &site.cluster.provisioner;
    let pc = site.cluster.machine(NEW_PC);
    put_windows(pc);
    let old = site.machine_of(DEAD);
    old.power_off();
    site.cluster.wait_for(DEAD, "it is silent", |it| it.state.as_deref() == Some("silent"));

    let mut operator =
        site.operator().preferring("replace").when_told("muster discovery list", || pc.power_on());
    let find_key = || muster.json(&["discovery", "list", "-o", "json"])[0]["key"].as_str().map(String::from);
    operator.follow_hints_until(DEAD, || find_key().is_some());
    let key = find_key().unwrap();
    let command = format!("muster node reinstall {DEAD} --key {key}");
    for detour in [format!("muster node explain {DEAD}"), format!("muster node add {DEAD} --key {key}")] {
        let screen = site.operator().run(&detour).text;
        assert!(Vec::from_iter(screen.split_whitespace()).join(" ").contains(&command), "{screen}");
    }

    let file = fs::read(muster.config_file()).unwrap();
    let script = site.operator().run(&format!("{command} --yes"));
    assert!(script.code == Some(2) && script.text.contains("NTFS") && script.text.contains("--wipe"));
    assert_eq!(site.operator().answering("to erase it", "keep").run(&command).code, Some(2));
    assert!(
        fs::read(muster.config_file()).unwrap() == file && muster.lock().is_none(),
        "nothing has changed"
    );

    assert_eq!(operator.follow_hints_until(DEAD, || muster.lock().is_some()), [command.as_str()]);
    muster.kill();
    muster.serve();
    assert_eq!(operator.run(&format!("{command} --wait")).code, Some(0), "the same command continues");
    assert_eq!(site.machine_of(DEAD).n, NEW_PC, "cluster.toml has its MAC address");
    assert_eq!(pc.installs(), 1);
    assert!(!muster.status_text().contains("discovery window open"));
    switch_old_pc_on(site, old, pc);
}

fn switch_old_pc_on(site: &Site, old: &Container, successor: &Container) {
    let cluster = &site.cluster;
    let muster = &cluster.provisioner;
    let key = old.key().unwrap().public().fingerprint();
    let address = format!(" {}/", muster.status().machine(DEAD).unwrap().host().unwrap());
    let times_taken = || old.count("agent.log", "declared address set");
    let before = (times_taken(), successor.starts());
    cluster.wait("the successor has the backup", || {
        successor.run("ls /var/lib/muster").lines().any(|it| it == "backup")
    });

    muster.kill();
    old.power_on();
    cluster.wait("the old PC runs its system without the provisioner", || old.says("a newer node"));
    let addresses = old.run("ip -4 -o address");
    assert!(addresses.contains("inet") && !addresses.contains(&address), "{addresses}");

    muster.serve();
    let commands = site.operator().follow_hints_until(DEAD, || old.key().is_none());
    assert_eq!(commands, [format!("muster node erase {key}")]);
    cluster.wait("the old PC has powered off", || old.went_off() || !old.is_on());
    old.power_off();
    assert_eq!((times_taken(), successor.starts()), before);
}
