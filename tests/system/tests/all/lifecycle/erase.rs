//! A machine leaves, and its disk is erased.

use super::{Needs, Row, Site};

pub(super) const ROW: Row = Row { name: "erase", needs: Needs { worker: true, ..Needs::ONE_SERVER }, run };

fn run(site: &mut Site) {
    site.cluster.note("this row has no steps yet");
}
