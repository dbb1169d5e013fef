//! The life of machines after the first install, on one shared cluster. In each row something happens to a machine, and
//! [`rig::operator`] follows Muster's hints until all is well again.
//!
//! `MUSTER_ROWS=new_disk,erase` selects rows, which then start from the smallest cluster that they need. With
//! `MUSTER_SOAK=1`, Kubernetes is real, and an application must survive each row.

/// An adopted host gets a fresh OS.
mod adopted_host;
/// A machine leaves, and its disk is erased.
mod erase;
/// One server becomes three.
mod grow;
/// A node gets a new disk.
mod new_disk;
/// A new PC replaces a dead one.
mod new_pc;
/// A removed machine is discovered and added again.
mod rediscover;
/// A node gets a new name, role or address.
mod rename;
/// The cluster that the rows share.
mod site;

use crate::rows::select_rows;
use site::{Needs, Site};

/// One situation. It begins and ends with a cluster in which all declared machines are ready.
struct Row {
    name: &'static str,
    needs: Needs,
    run: fn(&mut Site),
}

const ROWS: [Row; 7] =
    [grow::ROW, new_disk::ROW, new_pc::ROW, adopted_host::ROW, rename::ROW, rediscover::ROW, erase::ROW];

#[test]
#[ignore = "slow; needs machines"]
fn following_the_hints_grows_replaces_and_removes_machines() {
    let rows = select_rows(&ROWS, |row| row.name);
    let mut site = Site::start(combine_needs(&rows));
    for row in rows {
        site.cluster.note(&format!("=== {}", row.name));
        (row.run)(&mut site);
        site.assert_cluster_survived();
    }
}

fn combine_needs(rows: &[&Row]) -> Needs {
    let grows = rows.iter().any(|row| row.name == grow::ROW.name);
    Needs {
        three_servers: !grows && rows.iter().any(|row| row.needs.three_servers),
        worker: rows.iter().any(|row| row.needs.worker),
        adopted_host: rows.iter().any(|row| row.needs.adopted_host),
    }
}
