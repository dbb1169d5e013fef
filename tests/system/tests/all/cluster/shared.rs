//! Scenarios whose rows share one cluster. `MUSTER_ROWS=replace,upgrade` selects rows.

use super::{Watched, faults, recover, registries, replace, unpacked, upgrade};
use crate::rows::select_rows;

/// Its name, how many machines it needs, and its check. It begins when those machines are ready.
type Row = (&'static str, u8, fn(&Watched));

#[test]
#[ignore = "slow; needs machines"]
fn three_servers_are_replaced_and_upgraded() {
    // `faults` needs the third server's first disk, which `replace` may swap.
    let rows: [Row; 3] = [
        ("faults", 3, faults::a_replacement_goes_on_after_any_fault),
        ("replace", 4, replace::a_server_is_replaced_running_failed_and_as_the_leader),
        ("upgrade", 4, upgrade::an_upgrade_goes_from_node_to_node_and_stops_if_one_does_not_become_ready),
    ];
    run_rows(3, 1, &rows);
}

#[test]
#[ignore = "slow; needs machines, containerd, curl"]
fn one_server_pulls_with_a_login_and_survives_damaged_files() {
    let rows: [Row; 3] = [
        ("registries", 1, registries::containerd_pulls_with_the_login_that_an_operator_entered),
        ("unpacked", 1, unpacked::k3s_starts_after_a_power_cut_that_truncated_what_it_had_unpacked),
        ("database", 1, recover::a_damaged_database_is_replaced_by_a_snapshot),
    ];
    run_rows(1, 0, &rows);
}

fn run_rows(servers: u8, workers: u8, rows: &[Row]) {
    let rows = select_rows(rows, |row| row.0);
    let mut cluster = Watched::new(servers, workers);
    let voters = Vec::from_iter(1..=servers);
    for (name, machines, check) in rows {
        let needed = || (1..=*machines).map(|n| cluster.machine(n));
        needed().filter(|machine| !machine.is_on()).for_each(|machine| machine.power_on());
        cluster.wait("the machines are ready, and the lock is free", || {
            cluster.etcd.voters(&voters)
                && needed().all(|machine| machine.is_ready())
                && cluster.provisioner.lock().is_none()
        });
        cluster.note(&format!("=== {name}"));
        check(&cluster);
        cluster.row_began_unix_ms = rig::wait::clock_ms();
    }
}
