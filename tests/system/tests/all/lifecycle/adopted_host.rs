//! An adopted host gets a fresh OS.

use super::{Needs, Row, Site};

pub(super) const ROW: Row =
    Row { name: "adopted_host", needs: Needs { adopted_host: true, ..Needs::ONE_SERVER }, run };

fn run(site: &mut Site) {
    site.cluster.note("this row has no steps yet");
}
