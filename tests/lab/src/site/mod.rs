//! A LAN with a provisioner and machines. `lab demo`, `lab faults` and `lab waiting` all begin with one.

pub(crate) mod config;
mod login;
pub(crate) mod muster;
pub(crate) mod parts;
pub(crate) mod status;
mod watch;

use crate::arguments::Inputs;
use crate::child::Child;
use crate::fleet::Declared;
use crate::lan::{Depth, Lan, Place, Plan};
use crate::machine::{Machine, Spec};
use crate::{clock_ms, poll};
use anyhow::{Context, Result, ensure};
use config::Config;
use muster::{Muster, tail};
use parts::Build;
use status::Answer;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use system_tests::container::Container;

const MINUTE: Duration = Duration::from_secs(60);

/// What a site is made from. It is collected before anything starts, so that a missing part is named at once.
pub(crate) struct Setup {
    pub(crate) declared: Vec<Declared>,
    pub(crate) config: Config,
    pub(crate) builds: Vec<Build>,
    pub(crate) capture: Option<Depth>,
    muster: PathBuf,
}

impl Setup {
    /// Without images.
    pub(crate) fn new(inputs: &Inputs, declared: Vec<Declared>) -> Result<Self> {
        let config = Config::read(&inputs.config)?.for_lab(&declared)?;
        let muster = parts::muster(&inputs.bin)?;
        Ok(Self { declared, config, builds: Vec::new(), capture: Some(Depth::Sampled), muster })
    }
}

/// The fields are dropped from top to bottom: the machines first, the LAN last.
pub(crate) struct Site {
    pub(crate) machines: Vec<Machine>,
    pub(crate) containers: Vec<Container>,
    serve: Option<Child>,
    pub(crate) declared: Vec<Declared>,
    /// The newest answer that `watch` has got.
    pub(crate) last: Answer,
    /// What `watch` has last printed about each machine.
    shown: BTreeMap<String, String>,
    /// Printed times count from here.
    pub(crate) began_ms: u64,
    pub(crate) muster: Muster,
    pub(crate) lan: Lan,
}

impl Site {
    /// Clears the folder, and starts a LAN and a new provisioner with its images. There are no machines yet.
    pub(crate) fn open(setup: &Setup, folder: &Path) -> Result<Self> {
        let folder = clear(folder)?;
        let lan = Lan::build(&Plan { capture: setup.capture, ..Plan::new(&folder) })?;
        let muster = Muster::install(lan.netns(Place::Provisioner), &setup.muster, folder)?;
        let mut config = setup.config.clone();
        config.set("ssh", "authorized_keys", vec![muster.make_login()?])?;
        config.write(&muster.config())?;
        muster.run(&["init"], MINUTE)?;
        setup.builds.iter().try_for_each(|build| muster.run(build, 15 * MINUTE))?;
        let mut site = Self {
            machines: Vec::new(),
            containers: Vec::new(),
            serve: None,
            declared: setup.declared.clone(),
            last: Answer::default(),
            shown: BTreeMap::new(),
            began_ms: clock_ms(),
            muster,
            lan,
        };
        site.serve()?;
        Ok(site)
    }

    /// Adds a machine that is off.
    pub(crate) fn add(&mut self, spec: Spec) -> Result<()> {
        self.machines.push(Machine::new(&self.lan, &self.muster.folder, spec)?);
        Ok(())
    }

    pub(crate) fn named(&mut self, name: &str) -> Result<&mut Machine> {
        Machine::find(&mut self.machines, name)
    }

    pub(crate) fn admit(&self) -> Result<()> {
        self.muster.run(&["admission", "open", "--for", "60m"], MINUTE)
    }

    /// Starts `muster serve` unless it runs, and waits for its first answer.
    pub(crate) fn serve(&mut self) -> Result<()> {
        if self.serve.as_ref().is_none_or(|serve| serve.ended().is_some()) {
            self.serve = Some(self.muster.serve()?);
        }
        let ask = || self.check_running().map(|()| self.muster.status().map(|answer| answer.source));
        let is_own = |source: &Result<String>| source.as_ref().is_ok_and(|source| source == "provisioner");
        let source = poll(MINUTE, ask, is_own)?;
        ensure!(
            is_own(&source),
            "`muster serve` does not answer: {source:?}{}",
            tail(&self.muster.serve_log(), 8)
        );
        Ok(())
    }

    /// Sends SIGTERM. `muster serve` must end with success.
    pub(crate) fn stop_serve(&mut self) -> Result<()> {
        let Some(serve) = self.serve.take() else { return Ok(()) };
        let status = serve.stop().context("`muster serve` did not end")?;
        ensure!(status.success(), "`muster serve` ended with {status} on SIGTERM");
        Ok(())
    }

    /// Fails if the provisioner or a machine has stopped by itself.
    pub(crate) fn check_running(&self) -> Result<()> {
        let ended = self.serve.as_ref().and_then(Child::ended);
        ensure!(ended.is_none(), "`muster serve` ended by itself{}", tail(&self.muster.serve_log(), 8));
        for machine in &self.machines {
            ensure!(
                !machine.went_off(),
                "{} went off; see {}",
                machine.name(),
                machine.console().file().display()
            );
        }
        Ok(())
    }

    /// Stops everything. After this, no file in the folder changes.
    pub(crate) fn switch_off(&mut self) -> Result<()> {
        self.serve = None;
        self.machines.iter_mut().for_each(Machine::power_off);
        self.containers.iter().for_each(|container| container.machine.power_off());
        if let Some(capture) = self.lan.capture() {
            capture.stop();
        }
        Ok(())
    }

    /// Deletes the disks and the provisioner's state. Consoles, capture, logs, answers and report stay.
    pub(crate) fn remove_state(self) -> Result<()> {
        let folder = self.muster.folder.clone();
        drop(self);
        for path in fs::read_dir(folder)?.flatten().map(|entry| entry.path()) {
            if path.is_dir() && !path.ends_with("answers") {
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

/// Makes an empty folder, and returns its absolute path.
pub(crate) fn clear(folder: &Path) -> Result<PathBuf> {
    if folder.exists() {
        fs::remove_dir_all(folder).with_context(|| format!("clearing {}", folder.display()))?;
    }
    fs::create_dir_all(folder).with_context(|| format!("folder {}", folder.display()))?;
    Ok(std::path::absolute(folder)?)
}

/// Writes `report.json`, and says where it is.
pub(crate) fn write_report(folder: &Path, report: &serde_json::Value) -> Result<()> {
    let file = folder.join("report.json");
    fs::write(&file, format!("{report:#}\n")).with_context(|| format!("writing {}", file.display()))?;
    println!("look at: {}", file.display());
    Ok(())
}
