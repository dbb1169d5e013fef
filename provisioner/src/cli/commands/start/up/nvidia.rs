//! Builds NVIDIA's driver into the x86-64 image. An install takes the newest image, so this precedes an RTX host's admission.

use super::service::retry;
use super::{Up, heading};
use crate::api::recipe::{Kernel, PROPOSED_NVIDIA_BRANCH};
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::artifacts::list_available;
use crate::cli::operations::discovery_window::extend_window;
use crate::cli::operations::image_build::{build_fresh_images, check_fresh_build};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::config::checked::Config;
use crate::machines::proposal::table::{MachineTable, NvidiaDriver, Row, Source};
use crate::machines::recipes::Registered;
use crate::store::artifacts::Register;
use muster_protocol::class::Class;
use muster_protocol::ids::Arch;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

/// How often a build makes sure that the discovery window stays open.
const EXTEND_INTERVAL: Duration = Duration::from_secs(60);

impl Up<'_> {
    /// For a `cluster.toml` that has `nvidia` already. Another branch is left to `muster image build`, as an OS update.
    pub(super) fn add_declared_nvidia_driver(&self) -> Result<(), Failure> {
        let config = self.config()?;
        if config.image.nvidia.is_some() && self.read_registered_branch()?.is_none() {
            self.build_nvidia_image(&config)?;
        }
        Ok(())
    }

    /// Tells the table whether its RTX hosts can get the driver, and the operator why not.
    pub(super) fn offer_nvidia_driver(&self, table: &mut MachineTable) -> Result<(), Failure> {
        let is_installable = |row: &Row| {
            row.hardware.class == Class::RtxHost && matches!(row.hardware.source, Source::Netboot(_))
        };
        if table.nvidia != NvidiaDriver::Unavailable || !table.rows.iter().any(is_installable) {
            return Ok(());
        }
        let recipe = with_branch(&table.config, PROPOSED_NVIDIA_BRANCH).image;
        if recipe.kernel != Kernel::Stable {
            print::note("NVIDIA's driver cannot be built for the backports kernel that [image] selects.");
        } else if let Some(branch) = self.read_registered_branch()? {
            table.nvidia = NvidiaDriver::InImage(branch);
        } else if let Err(why) = check_fresh_build(Arch::X86_64, &recipe) {
            print::note(&format!("An RTX host needs its own OS, or an image with NVIDIA's driver.\n{why:#}"));
        } else {
            table.nvidia = NvidiaDriver::Buildable(PROPOSED_NVIDIA_BRANCH.into());
        }
        Ok(())
    }

    /// Builds the driver if the image lacks it. `false` if that has failed, which changes the table's proposal.
    pub(super) fn provide_nvidia_driver(&self, client: &mut Client, table: &mut MachineTable) -> bool {
        let NvidiaDriver::Buildable(branch) = &table.nvidia else { return true };
        let built = keep_window_open(client, || self.build_nvidia_image(&with_branch(&table.config, branch)));
        table.nvidia = match &built {
            Ok(()) => NvidiaDriver::InImage(branch.clone()),
            Err(failure) => {
                failure.say();
                print::note("No machine was changed. You can continue without NVIDIA's driver.");
                NvidiaDriver::Unavailable
            }
        };
        built.is_ok()
    }

    fn read_registered_branch(&self) -> Result<Option<String>, Failure> {
        let rows = retry(|| list_available(&self.common))?;
        Ok(Registered::read(&Register::of(&rows), Arch::X86_64)?.newest().and_then(|recipe| recipe.nvidia))
    }

    fn build_nvidia_image(&self, config: &Config) -> Result<(), Failure> {
        heading("Building the images with NVIDIA's driver (muster image build --fresh)");
        build_fresh_images(&self.common, Arch::X86_64, config)
    }
}

fn with_branch(config: &Config, branch: &str) -> Config {
    let mut config = config.clone();
    config.image.nvidia = Some(branch.into());
    config
}

/// The machines of the table would leave when the window closes.
fn keep_window_open<T>(client: &mut Client, work: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        let (_working, has_ended) = channel::<()>();
        scope.spawn(move || {
            while has_ended.recv_timeout(EXTEND_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // The next step reports a provisioner that stays unreachable.
                let _ = extend_window(client);
            }
        });
        work()
    })
}
