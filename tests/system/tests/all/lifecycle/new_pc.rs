//! A new PC replaces a dead one.

use super::{Needs, Row, Site};

pub(super) const ROW: Row =
    Row { name: "new_pc", needs: Needs { three_servers: true, ..Needs::ONE_SERVER }, run };

fn run(site: &mut Site) {
    site.cluster.note("this row has no steps yet");
}
