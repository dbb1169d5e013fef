//! `muster node add`: declares a discovered machine in `cluster.toml`, and admits its key.

use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::add_machine::{
    declare_and_admit, parse_free_address, propose_entry, resume_admission,
};
use crate::cli::operations::reinstall::refuse_taken_name;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config;
use crate::config::checked::Os;
use crate::config::edit::NewMachine;
use clap::Args;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::keys::Fingerprint;

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Its new name
    name: NodeName,
    /// The fingerprint that `muster discovery list` and the machine's screen show
    #[arg(long, value_name = "FINGERPRINT")]
    key: Fingerprint,
    /// server or worker [default: server with --address while cluster.toml lacks servers, else worker]
    #[arg(long)]
    role: Option<Role>,
    /// A fixed address outside your DHCP server's range, such as 192.168.1.11; servers need one
    #[arg(long)]
    address: Option<String>,
    /// muster installs it, keep leaves its OS for `muster adopt` [default: keep for GPU machines]
    #[arg(long)]
    os: Option<Os>,
}

pub(super) fn run(common: &Common, args: &AddArgs) -> Result<(), Failure> {
    let AddArgs { name, key, .. } = args;
    let config = config::load(&config::find(common.config.as_deref())?)?;
    let mut client = Client::new(common)?;
    let Some(found) = client.get(routes::DISCOVERED)?.into_iter().find(|found| found.key == *key) else {
        return resume_admission(&mut client, name, *key);
    };
    refuse_taken_name(&mut client, name, *key)?;
    let os = args.os.unwrap_or(config::default_os(found.class, None));
    let is_needed = os == Os::Muster && args.address.is_some() && config.missing_servers() > 0;
    let role = args.role.unwrap_or(if is_needed { Role::Server } else { Role::Worker });
    let address = match &args.address {
        Some(text) => Some(
            parse_free_address(&config, &found, text).map_err(|error| Failure::new(Code::Usage, error))?,
        ),
        None if role == Role::Server => {
            let hint = "hint: add --address with a free one outside your DHCP server's range";
            return Err(Code::Usage.because(format!("a server needs a fixed address\n{hint}")));
        }
        None => None,
    };
    declare_and_admit(
        common,
        &mut client,
        &found,
        &NewMachine { role, address, ..propose_entry(name.clone(), &found, os) },
    )?;
    print::note(&match os {
        Os::Muster => {
            format!("next: an empty disk is installed now; `muster plan {name}` shows one with data")
        }
        Os::Keep => {
            format!("next: it reboots into its own OS; then run `muster adopt {name} --ssh USER@HOST`")
        }
    });
    Ok(())
}
