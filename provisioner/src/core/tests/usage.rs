//! Load, memory and disk space change in every report.

use super::sim::World;
use crate::api::usage::UsagePart;
use muster_protocol::condition::ConditionCode;
use muster_protocol::health::CpuLoad;

#[test]
fn usage_is_not_stored_and_is_unknown_for_a_silent_node() {
    let mut world = World::ready();
    let machine = world.installed(1);
    let mut store_after = |sequence: u32| {
        let mut request = machine.request("s1", sequence.into());
        request.status.cpu_load = Some(CpuLoad { hundredths: sequence * 25, cpus: 4 });
        (request.status.memory_available, request.status.data_free) =
            (sequence.into(), Some(sequence.into()));
        world.sync(&machine, &request);
        std::fs::read(world.state.store()).unwrap()
    };
    let stores: Vec<Vec<u8>> = (1..=6).map(&mut store_after).collect();
    assert!(stores[3] == stores[5], "a report has written to the store");
    let usage = |world: &World| world.status().machines.remove(0).usage;
    assert_eq!((usage(&world).load, usage(&world).disk_free_bytes), (Some(1.5), Some(6)));
    world.pass(600_000);
    assert_eq!(usage(&world), UsagePart::default());
}

#[test]
fn a_nearly_full_system_disk_is_a_warning() {
    let mut status = World::ready().installed(1).request("s1", 1).status;
    for (free, total, warns) in [(9, Some(100), true), (10, Some(100), false), (0, None, false)] {
        status.data_free = Some(free);
        status.data_total = total;
        assert_eq!(status.derive_warnings().has(ConditionCode::SystemDiskFull), warns, "{free} of {total:?}");
    }
}
