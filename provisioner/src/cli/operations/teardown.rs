//! What a teardown means for this host, and for the commands that create a cluster.

use crate::api::routes;
use crate::api::teardown::{IN_TEARDOWN, TEARDOWN_HINT};
use crate::cli::clients::credential;
use crate::cli::clients::provisioner::Client;
use crate::cli::clients::store_access::open_store;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::store::StoreError;
use crate::store::dissolution::{is_dissolved, resume_dissolution};
use crate::store::keys::read_trust;
use crate::store::state_dir::StateDir;
use crate::store::teardown::TeardownRow;

/// A store or a provisioner that cannot be read is left for the command's next steps to report.
pub(crate) fn refuse_during_teardown(common: &Common) -> Result<(), Failure> {
    let first = match open_store(common) {
        Ok(store) => TeardownRow::read(&store.view()?)?.map(|_| "start the provisioner; then "),
        Err(StoreError::Held { .. }) => {
            let plan = Client::new(common).and_then(|mut client| client.get(routes::TEARDOWN));
            plan.ok().and_then(|plan| plan.phase).map(|_| "")
        }
        Err(_) => None,
    };
    first.map_or(Ok(()), |first| {
        Err(Code::Failed.because(format!("{IN_TEARDOWN}\nhint: {first}{TEARDOWN_HINT}")))
    })
}

/// Deletes what is left here if the teardown was interrupted at its end, or was run on another host.
pub(crate) fn clear_destroyed_cluster(state: &StateDir, name: &str) -> anyhow::Result<()> {
    resume_dissolution(state)?;
    if read_trust(&credential::folder(name)?.join("trust"))
        .is_ok_and(|trust| is_dissolved(state, trust.cluster))
    {
        credential::delete(name)?;
    }
    Ok(())
}
