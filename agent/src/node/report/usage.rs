//! CPU load, memory and free disk space, from `sysinfo`. It never lists processes.

use crate::state::Root;
use muster_protocol::health::CpuLoad;
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc::{self, Receiver};
use sysinfo::{CpuRefreshKind, Disk, DiskRefreshKind, Disks, MemoryRefreshKind, RefreshKind, System};

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    pub cpu_load: Option<CpuLoad>,
    /// 0: unknown.
    pub memory_total: u64,
    pub memory_available: u64,
    pub data_total: Option<u64>,
    pub data_free: Option<u64>,
}

pub(crate) struct UsageWatch {
    system: Option<System>,
    /// The file system of `/var`, once `found` has delivered it.
    data: Option<Disk>,
    found: Receiver<Disk>,
}

impl UsageWatch {
    pub(crate) fn start(root: &Root) -> Self {
        let var = root.path("/var");
        Self::with_search(move || {
            let device = var.metadata().ok()?.dev();
            let disks = Disks::new_with_refreshed_list_specifics(DiskRefreshKind::nothing()).ok()?;
            Vec::from(disks).into_iter().find(|disk| disk.id() == Some(device))
        })
    }

    /// Listing disks touches every mount point except those of NFS and CIFS, and blocks on a dead one of Ceph or FUSE. So it
    /// happens once, on a thread that nobody waits for.
    fn with_search(search: impl FnOnce() -> Option<Disk> + Send + 'static) -> Self {
        let (tell, found) = mpsc::channel();
        let _detached =
            std::thread::Builder::new().spawn(move || search().map(|disk| tell.send(disk).is_ok()));
        let cpus = RefreshKind::nothing().with_cpu(CpuRefreshKind::nothing());
        Self { system: System::new_with_specifics(cpus).ok(), data: None, found }
    }

    pub(crate) fn look(&mut self, root: &Root) -> Usage {
        let mut usage = Usage::default();
        if let Some(system) = &mut self.system {
            system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
            (usage.memory_total, usage.memory_available) = (system.total_memory(), system.available_memory());
            let cpus = u32::try_from(system.cpus().len()).ok().filter(|cpus| *cpus > 0);
            let hundredths = System::load_average().ok().map(|load| (load.one * 100.0).round() as u32);
            usage.cpu_load = hundredths.zip(cpus).map(|(hundredths, cpus)| CpuLoad { hundredths, cpus });
        }
        self.data = self.data.take().or_else(|| self.found.try_recv().ok());
        if let Some(disk) = &mut self.data {
            disk.refresh_specifics(DiskRefreshKind::nothing().with_storage());
            usage.data_total = Some(disk.total_space()).filter(|bytes| *bytes > 0);
            usage.data_free = usage.data_total.map(|_| disk.available_space());
        }
        // Alerts and the question before a reinstall need this one, also if the search hangs or finds nothing.
        Usage { data_free: usage.data_free.or_else(|| root.free_bytes()), ..usage }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_mount_hides_only_the_size_of_the_disk() {
        let (root, (_never, dead_mount)) = (Root::new("/"), mpsc::channel());
        let usage = UsageWatch::with_search(move || dead_mount.recv().ok()).look(&root);
        assert!(usage.cpu_load.is_some() && (1..=usage.memory_total).contains(&usage.memory_available));
        assert!(usage.data_free.is_some() && usage.data_total.is_none(), "{usage:?}");
    }
}
