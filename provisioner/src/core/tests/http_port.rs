//! Nodes learn the port for downloads, or the status says that they cannot.

use super::sim::World;
use crate::config::checked::Os;
use crate::store::http_port::SavedHttpPort;
use muster_protocol::capability::Capabilities;
use muster_protocol::condition::ConditionCode;

#[test]
fn an_older_agent_is_named_if_it_is_adopted_or_has_booted_before_the_port_changed() {
    for (os, has_rebooted, capabilities, warns) in [
        (Os::Muster, false, None, true),
        (Os::Muster, true, None, false),
        (Os::Keep, true, None, true),
        (Os::Keep, false, Some(Capabilities::current()), false),
    ] {
        let mut world = World::ready();
        let worker = world.installed(4);
        let since_unix_ms = if has_rebooted { 1 } else { world.now.unix_ms + 1000 };
        SavedHttpPort { number: 7483, since_unix_ms }.save(&world.core.cx.store).unwrap();
        let mut request = worker.request("w", 1);
        request.status.capabilities = capabilities;
        assert_eq!(world.sync(&worker, &request).http_port, Some(7483));
        world.core.cx.config.machines[3].os = os;
        assert_eq!(world.part("w").conditions.has(ConditionCode::AgentTooOld), warns, "{os}, {has_rebooted}");
    }
}
