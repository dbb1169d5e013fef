//! `muster-agent recover` with less patience, for the tests of whole clusters. The real command has no option for that.

use anyhow::bail;
use muster_agent::cli::{Command, parse};
use muster_agent::node::k3s::gate::recover::{Patience, recover_with};
use std::time::Duration;

fn main() -> anyhow::Result<()> {
    let patience = Patience { watch: Duration::from_secs(3), every: Duration::from_secs(1) };
    match parse(std::env::args_os().skip(1))? {
        Command::Recover(options) => recover_with(&options, patience),
        other => bail!("only for `recover`, not {other:?}"),
    }
}
