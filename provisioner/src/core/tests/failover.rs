//! `fast_failover` on its way from `cluster.toml` to the nodes.

use super::sim::{TOML, World};
use crate::machines::settings::ignored;
use muster_protocol::capability::Capabilities;
use muster_protocol::ids::Digest;
use muster_protocol::status::State;

fn with_fast_failover() -> String {
    TOML.replace("[kata]", "fast_failover = true\n[kata]")
}

#[test]
fn new_timers_do_not_reach_all_servers_at_once() {
    let mut world = super::cluster::Servers::new().world;
    world.apply(&with_fast_failover(), false).unwrap();
    let has_them = |name: &&str| world.manifest(&name.parse().unwrap()).unwrap().k3s.fast_failover;
    assert!(["s1", "s2", "s3"].into_iter().filter(has_them).count() <= 1);
}

#[test]
fn an_agent_or_a_k3s_that_would_ignore_them_is_named() {
    let mut world = World::ready();
    let mut status = world.installed(4).status("w", 1, State::Ready);
    status.image = Some(Digest([1; 32]));
    let config = crate::config::parse("t", &with_fast_failover()).unwrap();
    let machine = config.machine(&"w".parse().unwrap()).unwrap();
    for (capabilities, is_named) in [(None, true), (Some(Capabilities::current()), false)] {
        status.capabilities = capabilities;
        assert_eq!(
            ignored(&config, machine, &status).is_some_and(|it| it.message.contains("`fast_failover`")),
            is_named
        );
    }

    let old_k3s = config.text.replace(&config.k3s.version, "v1.31.9+k3s1");
    assert!(crate::config::parse("t", &old_k3s).unwrap_err().to_string().contains("needs k3s v1.32"));
}
