//! Tests what the notifier saves, and that it learns of ordered shutdowns.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::World;
use crate::alerts::retry::DeliveryError;
use crate::api::alerts::{AlertSettings, Webhook};
use crate::api::node::NodeAction;
use crate::store::dump;
use muster_protocol::condition::ConditionCode::WebhookFailing;

fn start_with_webhook() -> Servers {
    let mut servers = Servers::only_first();
    let world = &mut servers.world;
    let webhook = Some(Webhook::parse("https://chat.test/services/t/b/hunter2").unwrap());
    let now = world.pass(0);
    world
        .core
        .configure_alerts(now, world.person(), AlertSettings { webhook, install_pending: false })
        .unwrap();
    servers
}

/// Lets time pass in which no node reports. Returns the number of requests, which all end with `result`.
fn count_requests(world: &mut World, minutes: u64, result: Result<(), DeliveryError>) -> usize {
    let mut count = 0;
    for _ in 0..minutes {
        world.tick_after(60_000);
        let now = world.pass(0);
        if let Some(delivery) = world.core.notifier().next_delivery(now) {
            assert!(delivery.render_body().contains("PROBLEM: s1: not seen"), "{delivery:?}");
            world.core.finish_delivery(now, &delivery, result).unwrap();
            count += 1;
        }
    }
    count
}

fn shows_failure(world: &mut World) -> bool {
    let now = world.pass(0);
    world.core.status(now).unwrap().cluster.conditions.has(WebhookFailing)
}

#[test]
fn an_undelivered_message_survives_a_restart_and_a_delivered_one_is_not_repeated() {
    let mut world = start_with_webhook().world;
    let refusal = |status| Err(DeliveryError::Status { status, retry_after_ms: None });
    assert!(count_requests(&mut world, 8, refusal(500)) > 1 && shows_failure(&mut world));
    assert_eq!(count_requests(&mut world, 20, refusal(404)), 1);
    let mut world = world.restart();
    assert_eq!(count_requests(&mut world, 5, Ok(())), 1);
    assert!(!shows_failure(&mut world));
    let mut world = world.restart();
    assert_eq!(count_requests(&mut world, 5, Ok(())), 0);

    let revision = world.core.cx.store.revision();
    let now = world.pass(60_000);
    world.core.queue_due_alerts(now).unwrap();
    assert_eq!(world.core.cx.store.revision(), revision, "an open incident writes nothing");
}

#[test]
fn a_stopped_cluster_posts_nothing_even_after_a_restart() {
    let mut servers = start_with_webhook();
    servers.order("s1", &ask(NodeAction::ShutDown)).unwrap();
    assert_eq!(count_requests(&mut servers.world.restart(), 30, Ok(())), 0);
}

#[test]
fn the_store_lacks_the_url_and_a_restored_provisioner_says_so() {
    let world = start_with_webhook().world;
    assert!(!String::from_utf8_lossy(&dump(&world.view()).unwrap()).contains("hunter2"));
    std::fs::remove_file(world.state.webhook()).unwrap();
    assert!(shows_failure(&mut world.restart()));
}
