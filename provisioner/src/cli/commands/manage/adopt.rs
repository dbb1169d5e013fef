//! `muster adopt`: adds a machine that keeps its own OS, and waits until it is ready.

use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::clients::ssh::Remote;
use crate::cli::operations::adoption::{AdoptArgs, install_agent, wait_until_ready};
use crate::cli::operations::older_file::offer_update;
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::cluster::reasons::Wait;

pub(crate) fn run(common: &Common, args: &AdoptArgs) -> Result<(), Failure> {
    if !args.plan {
        offer_update(common, args.yes)?;
    }
    let (name, mut client) = (&args.name, Client::new(common)?);
    let new = install_agent(common, &mut client, args, || Remote::new(&args.ssh, args.port))?;
    if args.plan {
        print::note("Nothing was changed.");
        return Ok(());
    }
    new.iter().try_for_each(|new| new.check_files(&mut client))?;
    match client.get(routes::STATUS)?.cluster.missing_servers {
        0 => wait_until_ready(&mut client, name, args.timeout),
        count => {
            print::note(&format!("{name} is adopted; the cluster is {}", Wait::MissingServers(count)));
            Ok(())
        }
    }
}
