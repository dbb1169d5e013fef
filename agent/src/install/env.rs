//! Connects the installer to the real machine: disks, provisioner, firmware and mke2fs.

use super::choose::Candidate;
use super::mkdata::{self, DataError};
use super::run::Env;
use super::seed::SeedFile;
use crate::disk::blockdev::BlockDevice;
use crate::disk::busy;
use crate::disk::device::Disk;
use crate::disk::plan::Partition;
use crate::efi::bootentry::Variables;
use crate::efi::efivars::Efivars;
use crate::net::fetch::{Http, Source};
use muster_protocol::inventory;
use muster_protocol::sync::{Claim, ClaimAnswer};
use std::io;
use std::path::PathBuf;

pub struct MachineEnv<'a> {
    /// `/`, or a directory in a test.
    pub root: PathBuf,
    /// Sends a claim to the provisioner.
    pub claim: &'a dyn Fn(&Claim) -> anyhow::Result<ClaimAnswer>,
    /// Lists the disks of this machine. They are read again at each call.
    pub disks: &'a dyn Fn() -> Vec<inventory::Disk>,
    pub artifacts: Http,
    pub variables: Option<Efivars>,
}

/// The number of threads for [`super::run::Job::workers`]: one per CPU, but at most four to limit memory.
pub fn workers() -> usize {
    std::thread::available_parallelism().map_or(1, |count| count.get().min(4))
}

impl Env for MachineEnv<'_> {
    fn claim(&mut self, claim: &Claim) -> anyhow::Result<ClaimAnswer> {
        (self.claim)(claim)
    }

    fn disks(&mut self) -> Vec<Candidate> {
        let disks = (self.disks)();
        let candidate =
            |disk: inventory::Disk| Candidate { in_use: busy::in_use(&self.root, &disk.name), disk };
        disks.into_iter().map(candidate).collect()
    }

    fn open(&mut self, candidate: &Candidate) -> io::Result<Box<dyn Disk>> {
        let path = self.root.join("dev").join(&candidate.disk.name);
        Ok(Box::new(BlockDevice::exclusive(&path, candidate.disk.logical_block_bytes)?))
    }

    fn source(&mut self) -> &mut dyn Source {
        &mut self.artifacts
    }

    fn make_data(
        &mut self,
        disk: &mut dyn Disk,
        part: &Partition,
        seeds: &[SeedFile],
    ) -> Result<(), DataError> {
        // /run is a tmpfs, so this copy of the node key stays in memory.
        let stage = self.root.join("run/muster-seed");
        let mke2fs = ["bin/mke2fs", "sbin/mke2fs", "usr/sbin/mke2fs"].map(|path| self.root.join(path));
        let mke2fs = mke2fs.iter().find(|path| path.exists()).unwrap_or(&mke2fs[0]);
        mkdata::make(disk, part, seeds, mke2fs, &stage)
    }

    fn variables(&mut self) -> Option<&mut dyn Variables> {
        self.variables.as_mut().map(|variables| variables as &mut dyn Variables)
    }

    fn uptime_ms(&self) -> u64 {
        crate::clock::uptime_ms()
    }

    /// Does nothing: PID 1 sends the last report, then reboots.
    fn reboot(&mut self) -> io::Result<()> {
        Ok(())
    }
}
