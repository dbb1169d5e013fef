//! A removed machine netboots in a discovery window, and is added again under another name.

use super::{Needs, Row, Site};

pub(super) const ROW: Row =
    Row { name: "rediscover", needs: Needs { worker: true, ..Needs::ONE_SERVER }, run };

const NEW_NAME: &str = "second-life";

fn run(site: &mut Site) {
    let cluster = &site.cluster;
    let old_name = site.worker_name();
    let machine = site.machine_of(&old_name);
    let installs = machine.installs();
    // The machine's screen shows it.
    let key = machine.key().unwrap().public().fingerprint().to_string();
    let mut operator = site.operator().knowing("NAME", NEW_NAME).knowing("FINGERPRINT", &key);

    site.delete_entry(&old_name);
    assert_ne!(operator.run("muster apply").code, Some(0));
    operator.follow_hints_until(&old_name, || cluster.provisioner.status().machine(&old_name).is_none());

    machine.power_off();
    assert_eq!(operator.run("muster discovery open").code, Some(0));
    machine.netboot();
    machine.power_on();
    cluster.wait("the removed machine is listed", || {
        cluster.provisioner.must(&["discovery", "list"]).contains(&key)
    });
    let commands = operator.follow_hints_until_ready(NEW_NAME);

    let transcript = operator.transcript();
    assert!(transcript.contains(&format!("has data: marker of this cluster: node {old_name}")));
    let is_confirmed = commands.iter().any(|it| it.contains("--wipe")) || transcript.contains("Type \"erase");
    assert!(is_confirmed, "the disk was erased without a confirmation: {commands:?}");
    assert_eq!(machine.installs(), installs + 1);
    cluster.provisioner.must(&["discovery", "close"]);
}
