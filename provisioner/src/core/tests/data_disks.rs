//! Tests data disks through the whole core: no install on them, and no agent that would ignore them.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::{Sim, TOML, World};
use super::systems::{previous, running};
use crate::api::artifacts::ArtifactKind;
use crate::api::node::{ActOnNode, NodeAction};
use crate::api::os_update::ApplySystem;
use crate::core::operator::OperatorError;
use crate::machines::disks::plan_of;
use crate::machines::images::missing;
use crate::store::Read;
use crate::store::artifacts::{Register, latest};
use crate::store::rows::ARTIFACTS;
use muster_protocol::hello::wait;
use muster_protocol::ids::Arch;
use muster_protocol::sync::ClaimAnswer;
use muster_protocol::system::SystemsSeen;

/// The worker has this data disk.
fn declared(serial: &str) -> String {
    format!("{TOML}replace = 'auto'\ndata_disks = [{{ serial = '{serial}', mount = '/mnt/data' }}]\n")
}

/// The agent in the newest boot image mounts data disks.
fn update_agent(world: &World) {
    let view = world.view();
    let mut row = latest(&view, ArtifactKind::Uki, Arch::X86_64, None).unwrap().unwrap();
    row.mounts_data_disks = true;
    world.add(&row);
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, OperatorError>, why: &str) {
    let said = result.unwrap_err().to_string();
    assert!(said.contains(why) && said.contains("hint: "), "{said}");
}

#[test]
fn a_data_disk_is_not_installed_on_in_any_machine_also_with_an_earlier_order() {
    for n in [4, 3] {
        let mut world = World::ready();
        update_agent(&world);
        let (machine, name) = (Sim::new(n, n), if n == 4 { "w" } else { "s3" });
        let order = world.order(&machine);
        world.apply(&declared(&format!("disk {n}")), false).unwrap();
        assert!(matches!(world.claim(&machine, &order), ClaimAnswer::Refused { .. }));
        assert_eq!(world.wait_code(&machine), wait::NO_DISK);
        for plan in [None, plan_of(&machine.inventory.disks[0])] {
            assert_refused(world.install(name, plan), "never installed on");
        }
    }
}

#[test]
fn a_node_with_a_data_disk_never_gets_an_agent_that_ignores_it() {
    let mut servers = Servers::new();
    let worker = servers.world.installed(4);
    let old = servers.build_system("1", "6.12");
    servers.worker_has(&worker, Some(running(old)));
    assert_refused(servers.world.apply(&declared("DATA"), true), "too old to mount data disks");

    let new = servers.build_system("2", "6.12");
    update_agent(&servers.world);
    servers.worker_has(&worker, Some(SystemsSeen { other: previous(old), ..running(new) }));
    assert_refused(servers.world.apply(&declared("DISK-4"), true), "is the system disk of `w`");
    let plan = servers.world.apply(&declared("DATA"), false).unwrap();
    assert!(plan.warnings[0].starts_with("w formats serial:DATA if it is blank"), "{plan:?}");
    let reinstall = ActOnNode { dry_run: true, ..ask(NodeAction::Reinstall) };
    assert_eq!(servers.order("w", &reinstall).unwrap().data_disks, ["serial:DATA at /mnt/data"]);
    // `muster check` knows only the artifacts.
    let cx = &servers.world.core.cx;
    let rows: Vec<_> =
        cx.store.view().unwrap().all(ARTIFACTS, "").unwrap().into_iter().map(|it| it.1).collect();
    assert_eq!(missing(&Register::of(&rows), &cx.config).unwrap(), []);

    assert_refused(servers.order("w", &ask(NodeAction::Rollback)), "too old to mount");
    servers.build_system("3", "6.12");
    assert_refused(servers.apply_system(&ApplySystem::default()), "too old to mount");
    assert_refused(servers.order("w", &reinstall), "too old to mount");

    let plan = servers.world.apply(TOML, false).unwrap();
    assert!(plan.warnings[0].contains("stays mounted at /mnt/data until w restarts"), "{plan:?}");
    servers.order("w", &ask(NodeAction::Rollback)).unwrap();
    assert_refused(servers.world.apply(&declared("DATA"), true), "during an OS update");
}
