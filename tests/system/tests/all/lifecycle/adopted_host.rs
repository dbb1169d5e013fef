//! An adopted host gets a fresh OS.

use super::site::ADOPTED_HOST;
use super::{Needs, Row, Site};
use rig::lan::address;

pub(super) const ROW: Row =
    Row { name: "adopted_host", needs: Needs { adopted_host: true, ..Needs::ONE_SERVER }, run };

fn run(site: &mut Site) {
    let cluster = &site.cluster;
    let host = cluster.machine(ADOPTED_HOST);
    host.power_off();
    host.install_fresh_os();
    host.trust(&cluster.provisioner);
    host.disable_firewall();
    host.power_on();
    cluster.wait_for_ssh(host);
    cluster.wait_for(&host.name, "it is silent", |it| it.state.as_deref() == Some("silent"));

    // No package is installed here, so the agent comes from where the first adoption has put it.
    let parts = cluster.dir.join("parts").join(&host.name);
    let login = format!("admin@{} --parts {}", address(host.n), parts.display());
    let mut operator = site.operator().knowing("USER@HOST", &login).preferring("fresh OS");
    assert_eq!(
        operator.follow_hints_until_ready(&host.name),
        [format!("muster adopt {} --ssh {login}", host.name)]
    );
}
