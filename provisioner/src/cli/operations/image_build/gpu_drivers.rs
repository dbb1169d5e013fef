//! Builds NVIDIA's driver into an image, or warns that it is missing. An install takes the newest image, so both precede a
//! GPU machine's admission.

use super::{build_fresh_images, check_fresh_build};
use crate::api::artifacts::ArtifactRow;
use crate::api::recipe::{GpuImage, Kernel};
use crate::api::routes;
use crate::api::status::MachinePart;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::discovery_window::extend_window;
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::config::checked::Config;
use crate::machines::proposal::plan::TablePlan;
use crate::machines::proposal::table::{MachineTable, NvidiaDriver, Row, Source};
use crate::machines::recipes::Registered;
use crate::store::artifacts::Register;
use muster_protocol::ids::NodeName;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

/// How often a build makes sure that the discovery window stays open.
const EXTEND_INTERVAL: Duration = Duration::from_secs(60);

/// For a `cluster.toml` that has the key already. Another branch is left to `muster image build`, as an OS update.
pub(crate) fn add_declared_drivers(
    common: &Common,
    config: &Config,
    images: &[ArtifactRow],
) -> Result<(), Failure> {
    for &image in GpuImage::ALL {
        if config.image.branch(image).is_some() && find_registered_branch(images, image)?.is_none() {
            build_driver_image(common, config, image)?;
        }
    }
    Ok(())
}

/// Tells the table whether its GPU machines can get the driver, and the operator why not.
pub(crate) fn offer_drivers(client: &mut Client, table: &mut MachineTable) -> Result<(), Failure> {
    for &image in GpuImage::ALL {
        let is_installable = |row: &Row| {
            GpuImage::of(row.hardware.class) == Some(image)
                && matches!(row.hardware.source, Source::Netboot(_))
        };
        if table.drivers.contains_key(&image) || !table.rows.iter().any(is_installable) {
            continue;
        }
        let branch = table.config.image.branch(image).unwrap_or(image.proposed_branch());
        let recipe = table.config.image.with_branch(image, branch);
        if recipe.for_arch(image.arch()).kernel != Kernel::Stable {
            print::note("NVIDIA's driver cannot be built for the backports kernel that [image] selects.");
        } else if let Some(branch) = find_registered_branch(&client.get(routes::IMAGES)?, image)? {
            table.drivers.insert(image, NvidiaDriver::InImage(branch));
        } else if let Err(why) = check_fresh_build(image.arch(), &recipe) {
            print::note(&format!(
                "A GPU machine needs its own OS, or an image with NVIDIA's driver.\n{why:#}"
            ));
        } else {
            table.drivers.insert(image, NvidiaDriver::Buildable(branch.into()));
        }
    }
    Ok(())
}

/// Builds the drivers of `plan` that the images lack. `false` if one has failed, which changes the table's proposal.
pub(crate) fn provide_drivers(
    common: &Common,
    client: &mut Client,
    table: &mut MachineTable,
    plan: &TablePlan,
) -> bool {
    for (&image, driver) in &plan.drivers {
        let NvidiaDriver::Buildable(branch) = driver else { continue };
        let mut config = table.config.clone();
        config.image = config.image.with_branch(image, branch);
        if let Err(failure) = keep_window_open(client, || build_driver_image(common, &config, image)) {
            failure.say();
            print::note("No machine was changed. You can continue without NVIDIA's driver.");
            table.drivers.remove(&image);
            return false;
        }
        table.drivers.insert(image, NvidiaDriver::InImage(branch.clone()));
    }
    true
}

/// Warns if an install of this machine would leave its GPU without a driver.
pub(crate) fn warn_of_missing_driver(client: &mut Client, name: &NodeName) -> Result<(), Failure> {
    warn_of_missing_drivers(client, |machine| machine.name == name.as_str())
}

/// The same for all machines that `is_meant` accepts.
pub(crate) fn warn_of_missing_drivers(
    client: &mut Client,
    is_meant: impl Fn(&MachinePart) -> bool,
) -> Result<(), Failure> {
    for machine in client.get(routes::STATUS)?.machines.iter().filter(|it| is_meant(it) && !it.keeps_system) {
        let image = machine.class.declared.as_ref().and_then(|class| GpuImage::of(class.parse().ok()?));
        if let Some(image) = image
            && find_registered_branch(&client.get(routes::IMAGES)?, image)?.is_none()
        {
            print::note(&format!("warning: {}", image.describe_lack(&machine.name)));
        }
    }
    Ok(())
}

fn find_registered_branch(images: &[ArtifactRow], image: GpuImage) -> Result<Option<String>, Failure> {
    let newest = Registered::read(&Register::of(images), image.arch())?.newest();
    Ok(newest.and_then(|recipe| recipe.branch(image).map(String::from)))
}

fn build_driver_image(common: &Common, config: &Config, image: GpuImage) -> Result<(), Failure> {
    let arch = image.arch();
    print::note(&format!(
        "\n==> Building the {arch} images with NVIDIA's driver (muster image build --fresh)"
    ));
    build_fresh_images(common, arch, config)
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
