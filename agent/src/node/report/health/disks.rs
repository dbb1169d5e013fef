//! Watches the machine's own disks: their state in sysfs at each look, and the SMART logs of NVMe disks now and then.

use super::nvme::{self, Answer};
use crate::detect::{self, text};
use crate::state::Root;
use crate::tasks::Task;
use muster_protocol::health::{DiskHealth, UnreadDisk};
use muster_protocol::inventory::Bus;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

const AGAIN_MS: u64 = 600_000;
const AGAIN_AFTER_ERROR_MS: u64 = 60_000;
const MAX_DISKS: usize = 64;
/// The PCI class of NVMe controllers.
const NVME_CLASS: u32 = 0x01_0802;

#[derive(Debug, Default)]
pub(super) struct DiskWatch {
    /// The NVMe and SATA disks since the start of the service. The kernel removes a disk that it has given up.
    seen: BTreeSet<String>,
    /// Each disk has its own task, so that one that hangs delays no other. With the time of its last start.
    asking: BTreeMap<String, (Task<()>, Option<u64>)>,
    answers: Arc<Mutex<BTreeMap<String, Answer>>>,
    /// The slots of NVMe controllers, read once.
    slots: Option<Vec<String>>,
}

impl DiskWatch {
    pub(super) fn look(&mut self, root: &Root, now_ms: u64) -> (Vec<DiskHealth>, Vec<UnreadDisk>) {
        let controllers = controllers(root);
        let mut dead = self.find_dead(root, &controllers);
        let (mut read, mut unread) = (Vec::new(), Vec::new());
        for (name, state) in controllers {
            if dead.contains_key(&name) {
                continue;
            }
            let answer = self.answers.lock().unwrap_or_else(PoisonError::into_inner).get(&name).cloned();
            let period_ms = if matches!(answer, Some(Err(_))) { AGAIN_AFTER_ERROR_MS } else { AGAIN_MS };
            let (task, asked_ms) = self.asking.entry(name.clone()).or_default();
            task.delay_until(asked_ms.map_or(0, |ms| ms + period_ms));
            task.repeat(now_ms, period_ms, || {
                *asked_ms = Some(now_ms);
                let (root, name, answers) = (root.clone(), name.clone(), self.answers.clone());
                Task::start(async move {
                    let answer = nvme::ask(&root, &name, nvme::LIMIT).await;
                    answers.lock().unwrap_or_else(PoisonError::into_inner).insert(name, answer);
                })
            });
            match answer {
                Some(Err(_)) if state != "live" => drop(dead.insert(name, state_is(&state))),
                Some(Err(disk)) => unread.push(disk),
                Some(Ok(disk)) => read.push(disk),
                None => {}
            }
        }
        unread.extend(dead.into_iter().map(|(name, why)| UnreadDisk { name, why, is_failing: true }));
        (read, unread)
    }

    /// The disks that the kernel has given up, each with the reason.
    fn find_dead(&mut self, root: &Root, controllers: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let sata = detect::disks::read(root.as_path()).into_iter().filter(|disk| disk.bus == Bus::Sata);
        let present: BTreeSet<String> =
            sata.map(|disk| disk.name).chain(controllers.keys().cloned()).collect();
        let gone = self.seen.difference(&present).map(|name| (name.clone(), "it has disappeared".into()));
        let mut dead: BTreeMap<String, String> = gone.collect();
        self.seen.extend(present);

        let slots = self.slots.get_or_insert_with(|| {
            let all = detect::pci::read(root.as_path()).into_iter();
            all.filter(|device| device.class == NVME_CLASS).map(|device| device.slot).collect()
        });
        // A controller that failed before this service started never had a name here.
        if slots.len() > controllers.len() + dead.len() {
            let is_unbound =
                |slot: &&String| !root.path(&format!("/sys/bus/pci/devices/{slot}/driver")).is_symlink();
            let why = "the NVMe driver is not bound to it";
            dead.extend(slots.iter().filter(is_unbound).map(|slot| (slot.clone(), why.into())));
        }

        let scsi = text::entries(&root.path("/sys/block"), 1024).into_iter();
        let scsi = scsi.filter(|(name, folder)| name.starts_with("sd") && !is_iscsi(folder));
        let scsi =
            scsi.filter_map(|(name, folder)| Some((name, text::attribute(folder.join("device/state"))?)));
        for (name, state) in scsi.chain(controllers.clone()) {
            // Linux: drivers/scsi/scsi_sysfs.c and drivers/nvme/host/sysfs.c.
            if state.ends_with("offline") || state == "dead" || state.starts_with("deleting") {
                dead.insert(name, state_is(&state));
            }
        }
        dead
    }
}

/// The state of each NVMe controller. Those over a network are volumes of pods, which come and go.
fn controllers(root: &Root) -> BTreeMap<String, String> {
    let all = text::entries(&root.path("/sys/class/nvme"), 1024).into_iter();
    // A controller that is just being removed has no attributes any more.
    let local = all.filter(|(_, folder)| match text::attribute(folder.join("transport")) {
        Some(transport) => transport == "pcie",
        None => folder.join("state").exists(),
    });
    let state = |folder: &Path| text::attribute(folder.join("state")).unwrap_or_else(|| "unknown".into());
    local.take(MAX_DISKS).map(|(name, folder)| (name, state(&folder))).collect()
}

/// Such as a volume of Longhorn.
fn is_iscsi(disk: &Path) -> bool {
    std::fs::canonicalize(disk.join("device")).is_ok_and(|path| path.to_string_lossy().contains("/session"))
}

fn state_is(state: &str) -> String {
    format!("the kernel reports its state as `{state}`")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    /// One healthy disk of each kind, and two volumes over the network.
    const MACHINE: &str = "
        nvme() { mkdir -p class/nvme/$1; echo $2 >class/nvme/$1/transport; echo live >class/nvme/$1/state; }
        scsi() { mkdir -p block/$1 $2; ln -s ../../$2 block/$1/device; echo 9 >block/$1/size; echo running >$2/state; }
        pci() { d=bus/pci/devices/$1; mkdir -p $d; echo 0x010802 >$d/class; echo 1 | tee $d/vendor >$d/device; }
        nvme nvme0 pcie; nvme nvme1 tcp; scsi sda ata1; scsi sdb usb1; scsi sdc session1
        pci 0000:01:00.0; ln -s nvme bus/pci/devices/0000:01:00.0/driver";

    #[tokio::test]
    async fn a_disk_that_the_kernel_has_given_up_is_named_at_once() {
        // What is different at the start, what happens later, and the failing disks.
        for (before, later, failing) in [
            ("", "", ""),
            ("echo dead >class/nvme/nvme0/state", "", "nvme0"),
            ("", "echo 'deleting (no IO)' >class/nvme/nvme0/state", "nvme0"),
            ("", "rm -r class/nvme/nvme0 bus/pci/devices/*/driver", "nvme0"),
            ("pci 0000:02:00.0", "", "0000:02:00.0"),
            ("pci 0000:02:00.0; ln -s vfio-pci $d/driver", "", ""),
            ("echo offline >ata1/state", "", "sda"),
            ("", "echo 0 >block/sda/size", "sda"),
            ("", "rm -r block/sda", "sda"),
            ("", "echo offline >usb1/state", "sdb"),
            ("", "rm -r block/sdb class/nvme/nvme1; echo transport-offline >session1/state", ""),
        ] {
            let (root, mut watch) = (scratch(), DiskWatch::default());
            let mut look_after = |script: &str| {
                let mut shell = std::process::Command::new("sh");
                let script = format!("mkdir -p sys; cd sys; {script}");
                assert!(shell.args(["-ec", &script]).current_dir(root.as_path()).status().unwrap().success());
                watch.look(&root, 0).1
            };
            look_after(&format!("{MACHINE}\n{before}"));
            let names: Vec<String> = look_after(later).into_iter().map(|disk| disk.name).collect();
            assert_eq!(names.join(" "), failing, "{before}{later}");
        }
    }
}
