//! One server becomes three.

use super::{Needs, Row, Site};

pub(super) const ROW: Row = Row { name: "grow", needs: Needs::ONE_SERVER, run };

fn run(site: &mut Site) {
    site.cluster.note("this row has no steps yet");
}
