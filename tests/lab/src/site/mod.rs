//! The rig's cluster with the lab's progress lines and files. `lab cluster`, `lab faults` and `lab waiting` all begin with
//! one.

mod answers;
pub(crate) mod parts;
pub(crate) mod setup;
mod watch;

use anyhow::{Context, Result, ensure};
use rig::cluster::Cluster;
use rig::config::Declared;
use rig::container::Container;
use rig::guest::Guest;
use rig::lan::{Lan, address, dhcp};
use rig::status::Status;
use rig::wait::clock_ms;
use setup::Setup;
use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
/// The machines whose clock is wrong (see `fleet`). The time server does not answer them.
const WITHOUT_TIME: [Ipv4Addr; 2] = [address(1), address(2)];

pub(crate) struct Site {
    cluster: Cluster,
    pub(crate) declared: Vec<Declared>,
    /// The newest answer that `watch` has got.
    pub(crate) last: Status,
    /// Whether `watch` skips the answers that `muster status` collects from the agents when the provisioner is slow. They
    /// have no stages, orders or changes.
    pub(crate) ignores_lan_answers: bool,
    /// What `watch` has last printed about each machine.
    shown: BTreeMap<String, String>,
    /// Printed times count from here.
    pub(crate) began_ms: u64,
}

impl Deref for Site {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl Site {
    /// Clears the directory, and starts a LAN and a new provisioner with its images. There are no machines yet.
    pub(crate) fn open(setup: &Setup, folder: &Path) -> Result<Self> {
        let mut cluster = Cluster::open(&clear(folder)?, &setup.muster)?;
        start_services(&mut cluster.lan, setup.capture)?;
        let (provisioner, mut config) = (&cluster.provisioner, setup.config.clone());
        provisioner.allow_login(&mut config)?;
        provisioner.init(&config)?;
        for build in &setup.builds {
            provisioner.check(build, 15 * MINUTE)?;
        }
        let (declared, began_ms) = (setup.declared.clone(), clock_ms());
        provisioner.try_serve()?;
        Ok(Self {
            cluster,
            declared,
            last: Status::default(),
            ignores_lan_answers: false,
            shown: BTreeMap::new(),
            began_ms,
        })
    }

    /// Fails if the provisioner or a machine has stopped by itself.
    pub(crate) fn check_running(&self) -> Result<()> {
        self.provisioner.check_running()?;
        for guest in &self.guests {
            ensure!(
                !guest.went_off(),
                "{} powered off; see {}",
                guest.name(),
                guest.console().file().display()
            );
        }
        Ok(())
    }

    /// Stops everything. After this, no file in the directory changes.
    pub(crate) fn switch_off(&mut self) {
        let _checked_elsewhere = self.provisioner.try_stop();
        self.guests.iter_mut().for_each(Guest::power_off);
        self.containers.iter().for_each(Container::power_off);
        if let Some(capture) = self.lan.capture() {
            capture.stop();
        }
    }

    /// Deletes the disks and the provisioner's state. Consoles, capture, logs, `cluster.toml`, answers and report stay.
    pub(crate) fn remove_state(self) -> Result<()> {
        let (run, provisioner) = (self.dir.clone(), self.provisioner.dir.clone());
        drop(self);
        for entry in fs::read_dir(run)?.chain(fs::read_dir(&provisioner)?).flatten() {
            let path = entry.path();
            if path.is_dir() && !path.ends_with("answers") && path != provisioner {
                fs::remove_dir_all(path)?;
            } else if path
                .extension()
                .is_some_and(|end| end == "disk0" || end == "disk1" || end == "vars" || end == "code")
            {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

/// Starts the capture, and what a usual site has: a DHCP server and a time server.
pub(crate) fn start_services(lan: &mut Lan, capture: bool) -> Result<()> {
    if capture {
        lan.start_capture()?;
    }
    lan.start_dhcp(&dhcp::servers())?;
    parts::chronyd().map_or(Ok(()), |chronyd| lan.start_time_server(&chronyd, &WITHOUT_TIME))
}

/// Makes an empty directory, and returns its absolute path.
pub(crate) fn clear(folder: &Path) -> Result<PathBuf> {
    if folder.exists() {
        fs::remove_dir_all(folder).with_context(|| format!("clearing {}", folder.display()))?;
    }
    fs::create_dir_all(folder).with_context(|| format!("directory {}", folder.display()))?;
    Ok(std::path::absolute(folder)?)
}

/// Writes `report.json`, and says where it is.
pub(crate) fn write_report(folder: &Path, report: &serde_json::Value) -> Result<()> {
    let file = folder.join("report.json");
    fs::write(&file, format!("{report:#}\n")).with_context(|| format!("writing {}", file.display()))?;
    println!("report: {}", file.display());
    Ok(())
}
