//! `muster admission`: for a limited time, admits the first key of each declared machine without a check.

use crate::api::admission::OpenWindow;
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::image_build::gpu_drivers::warn_of_missing_drivers;
use crate::cli::options::{Common, duration};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum AdmissionCommand {
    /// Admit the first key that each declared machine presents, for a limited time
    Open {
        /// How long the window stays open, such as 30m or 2h; at most 24h
        #[arg(long = "for", value_name = "TIME", value_parser = duration::parse_window)]
        minutes: u64,
    },
    /// Close the admission window now
    Close,
}

pub(crate) fn run(common: &Common, command: &AdmissionCommand) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    match *command {
        AdmissionCommand::Open { minutes } => {
            warn_of_missing_drivers(&mut client, |machine| !machine.is_admitted)?;
            let window = client.call(routes::OPEN_WINDOW, &OpenWindow { minutes })?;
            print::note(&format!(
                "the admission window is open until {} UTC
risk: until then, the first device on this network that claims a declared machine's MAC address is accepted as that machine. A device that impersonates a server and fakes an install gets the token that controls the whole cluster.
Open a window only where you trust every device on the network. Then compare the fingerprints on the machines' consoles with `muster node list`, and close the window with `muster admission close`.",
                print::date(window.until_unix_ms)
            ));
        }
        AdmissionCommand::Close => {
            client.call(routes::CLOSE_WINDOW, &())?;
            print::note("the admission window is closed");
        }
    }
    Ok(())
}
