//! A worker gets a new name and succeeds a server, which becomes a worker. Then another server gets a new address.

use super::{Needs, Row, Site};
use rig::lan::address;
use rig::wait::{LIMIT, poll};

pub(super) const ROW: Row =
    Row { name: "rename", needs: Needs { three_servers: true, worker: true, ..Needs::ONE_SERVER }, run };

const NEW_NAME: &str = "nas";
const DEMOTED: &str = "mini-pc-3";
const MOVED: &str = "mini-pc-2";

fn run(site: &mut Site) {
    swap_worker_and_server(site);
    move_server(site);
    assert!(site.operator().run("muster apply").text.contains("nothing changes"));
}

fn swap_worker_and_server(site: &Site) {
    let muster = &site.cluster.provisioner;
    let worker = site.worker_name();
    muster.edit(|config| config.machine(DEMOTED)["role"] = "worker".into());
    assert!(site.operator().run("muster apply").text.contains("successor"));

    muster.edit(|config| {
        config.machine(&worker)["role"] = "server".into();
        config.machine(&worker)["name"] = NEW_NAME.into();
    });
    assert_eq!(
        site.operator().run(&format!("muster node reinstall {DEMOTED}")).code,
        Some(1),
        "not before its successor"
    );
    let mut operator = site.operator();
    operator.run("muster apply");
    assert_eq!(operator.follow_hints_until_ready(NEW_NAME), [format!("muster node reinstall {worker}")]);
    let is_demoted = || {
        let status = muster.status();
        status.is_settled() && status.machine(DEMOTED).unwrap().role.as_deref() == Some("worker")
    };
    assert_eq!(
        operator.follow_hints_until(DEMOTED, is_demoted),
        [format!("muster node reinstall {DEMOTED}")]
    );

    let members = site.list_members().join(" ");
    assert!(members.contains(NEW_NAME) && !members.contains(DEMOTED), "{members}");
    let list_nodes = || Ok(site.machine_of(NEW_NAME).kubectl(&["get", "nodes", "-o", "name"]));
    let nodes = poll(LIMIT, list_nodes, Option::is_some).unwrap().expect("the API answers");
    assert!(nodes.contains(NEW_NAME) && !nodes.contains(&worker), "{nodes}");
}

fn move_server(site: &Site) {
    let muster = &site.cluster.provisioner;
    let new_address = address(22).to_string();
    muster.edit(|config| config.machine(MOVED)["address"] = format!("{new_address}/24").into());
    let has_moved = || {
        let status = muster.status();
        status.is_settled() && status.machine(MOVED).unwrap().address.as_ref() == Some(&new_address)
    };
    assert_eq!(
        site.operator().follow_hints_until(MOVED, has_moved),
        [format!("muster node reinstall {MOVED}")]
    );
}
