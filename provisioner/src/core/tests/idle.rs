//! Tests that an idle provisioner rarely writes to its disk, which may be an SD card.

use super::sim::World;
use crate::store::keys::signed_trust;
use muster_protocol::sealed::{SealedBox, Secret};
use muster_protocol::signed::Signed;
use std::fs;

#[test]
fn an_idle_hour_has_few_commits_and_no_backup() {
    let mut world = World::ready();
    world.core.make_backups(signed_trust(&world.state).unwrap().unwrap());
    let (server, worker) = (world.installed(1), world.installed(4));
    let (cluster, rng) = (world.trust.cluster, &mut rand_core::UnwrapErr(getrandom::SysRng));
    let (mut commits, mut backups, mut relayed) = (0, 0, Vec::new());
    let (mut file, mut backup) = (Vec::new(), None);
    // The first two hours settle it: the admission window closes, for example.
    for minute in (0..120).step_by(10).chain(120..180) {
        world.pass(if minute <= 120 { 600_000 } else { 60_000 });
        let mut report = server.request("s1", minute + 1);
        // Agents encrypt their tokens again every ten minutes.
        if minute % 10 == 0 {
            let (from, to) = (server.fingerprint(), worker.key.public());
            let sealed = SealedBox::seal(cluster, Secret::AgentToken, b"token", from, &to, rng).unwrap();
            relayed = vec![Signed::by_key(cluster, &server.key, &sealed)];
            report.boxes.clone_from(&relayed);
        }
        world.tick_after(0);
        world.sync(&server, &report);
        let reply = world.sync(&worker, &worker.request("w", minute + 1));
        assert_eq!(reply.boxes, relayed, "the newest token is saved");
        let before = std::mem::replace(&mut file, fs::read(world.state.store()).unwrap());
        if minute >= 120 {
            commits += u32::from(before != file);
            backups += u32::from(backup != reply.backup);
        }
        backup = reply.backup;
    }
    assert!(backup.is_some());
    // Minutes with a commit: 6 for tokens, 6 for the clock, and 2 for when the nodes were last seen.
    assert!(commits <= 14 && backups == 0, "{commits} commits and {backups} backups");
}
