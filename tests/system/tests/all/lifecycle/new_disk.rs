//! A node gets a new disk.

use super::{Needs, Row, Site};

pub(super) const ROW: Row = Row { name: "new_disk", needs: Needs { worker: true, ..Needs::ONE_SERVER }, run };

fn run(site: &mut Site) {
    site.cluster.note("this row has no steps yet");
}
