//! Loads the drivers of all devices, like udev's coldplug: it looks up the alias of each device in `/sys`.
//!
//! Drivers can bring new devices, so the boot repeats this while it waits for disks or the network.

use super::modules::{Index, find_options, is_blacklisted};
use super::thunderbolt;
use crate::detect::text;
use nix::errno::Errno;
use nix::kmod::{ModuleInitFlags, finit_module};
use std::collections::BTreeSet;
use std::ffi::CString;
use std::fs;
use std::path::{Path, PathBuf};

pub(super) struct Coldplug {
    index: Index,
    seen: BTreeSet<String>,
    loaded: BTreeSet<PathBuf>,
    /// The late NIC drivers that devices have asked for. `None` once those may load.
    postponed: Option<Vec<String>>,
    allows_pstore: bool,
    /// It was to be loaded before it was allowed.
    wants_pstore: bool,
}

/// How deep to search `/sys/devices`. A USB device behind three hubs is 15 folders deep.
const DEPTH: usize = 32;
/// Writes a kernel panic to the firmware's variables, which must not happen on somebody else's PC.
pub(super) const PSTORE: &str = "efi_pstore";

impl Coldplug {
    pub(super) fn new(release: &str) -> Self {
        let index = Index::read(&Path::new("/lib/modules").join(release));
        Self {
            index,
            seen: BTreeSet::new(),
            loaded: BTreeSet::new(),
            postponed: Some(Vec::new()),
            allows_pstore: false,
            wants_pstore: false,
        }
    }

    pub(super) fn has_modules(&self) -> bool {
        !self.index.is_empty()
    }

    /// Loads the drivers of new devices. Returns how many modules were loaded.
    pub(super) fn pass(&mut self) -> usize {
        if self.postponed.is_none() {
            thunderbolt::authorize(Path::new("/"));
        }
        let mut new = aliases(Path::new("/sys"));
        new.retain(|alias| !self.seen.contains(alias));
        let before = self.loaded.len();
        for alias in new {
            let wanted: Vec<String> = self.index.wanted(&alias).into_iter().map(str::to_owned).collect();
            for module in wanted {
                match self.postponed.as_mut().filter(|_| self.index.is_late(&module)) {
                    Some(postponed) => postponed.push(module),
                    None => self.load(&module),
                }
            }
            self.seen.insert(alias);
        }
        self.loaded.len() - before
    }

    /// Whether [`Self::add_late_nics`] may add a port.
    pub(super) fn has_late_nics(&self) -> bool {
        self.postponed.as_ref().is_some_and(|it| !it.is_empty())
            || thunderbolt::list_waiting(Path::new("/")).iter().any(|it| it.is_protected)
    }

    /// Whether a late driver or a Thunderbolt tunnel has brought this port.
    pub(super) fn is_late_port(&self, name: &str) -> bool {
        let device = Path::new("/sys/class/net").join(name).join("device");
        text::link_name(device.join("driver/module")).is_some_and(|module| self.index.is_late(&module))
            || text::attribute(device.join("removable")).as_deref() == Some("removable")
    }

    /// The kernel names ports in the order of their arrival. So those that earlier boot images lacked must come last.
    pub(super) fn add_late_nics(&mut self) {
        self.postponed.take().into_iter().flatten().for_each(|module| self.load(&module));
    }

    /// From now on, a kernel panic may be written to the firmware.
    pub(super) fn allow_pstore(&mut self) {
        self.allows_pstore = true;
        if std::mem::take(&mut self.wants_pstore) {
            self.load(PSTORE);
        }
    }

    /// Loads one module by name, after its dependencies. Errors are only logged.
    ///
    /// As with `modprobe -b`, a blacklisted module is still loaded as a dependency of another one.
    pub(super) fn load(&mut self, module: &str) {
        if !self.allows_pstore && module.replace('-', "_") == PSTORE {
            self.wants_pstore = true;
            return;
        }
        // Read here, because /proc is not mounted yet when PID 1 calls `new`.
        let command_line = fs::read_to_string("/proc/cmdline").unwrap_or_default();
        if is_blacklisted(&command_line, module) {
            tracing::info!(module, "skipping a module in modprobe.blacklist");
            return;
        }
        for file in self.index.files(module).unwrap_or_default() {
            if self.loaded.contains(&file) {
                continue;
            }
            match insert(&file, &find_options(&command_line, &file)) {
                Ok(()) => tracing::debug!(file = %file.display(), "loaded"),
                Err(error) => tracing::warn!(module, file = %file.display(), %error, "cannot load a module"),
            }
            // Also after an error, because trying again would not help.
            self.loaded.insert(file);
        }
    }
}

/// The kernel runs this program when it needs a module itself, such as a cipher or a file system.
pub const MODPROBE: &str = "/sbin/modprobe";

/// Loads one module for the kernel, which calls `modprobe -q -- NAME` (kernel/module/kmod.c).
pub fn modprobe(name: &str) {
    let mut coldplug = Coldplug::new(&crate::detect::kernel_release());
    for module in coldplug.index.named(name) {
        coldplug.load(&module);
    }
}

/// Installs this program as the kernel's modprobe until the machine switches root.
pub(super) fn install_modprobe() -> std::io::Result<()> {
    fs::create_dir_all("/sbin")?;
    match std::os::unix::fs::symlink("/init", MODPROBE) {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

/// Devices on these buses have no file `modalias`, and name their alias only in `uevent`: eMMC, and the Ethernet part of a
/// ConnectX-3. Nearly every directory has a `uevent`, so the others are not read.
const UEVENT_BUSES: [&str; 2] = ["mmc", "auxiliary"];

fn aliases(sys: &Path) -> Vec<String> {
    let mut found = Vec::new();
    modaliases(&sys.join("devices"), DEPTH, &mut |alias| found.push(alias));
    for bus in UEVENT_BUSES {
        for device in fs::read_dir(sys.join("bus").join(bus).join("devices")).into_iter().flatten().flatten()
        {
            let uevent = fs::read_to_string(device.path().join("uevent")).unwrap_or_default();
            found.extend(uevent.lines().filter_map(|line| line.strip_prefix("MODALIAS=")).map(str::to_owned));
        }
    }
    found
}

fn modaliases(folder: &Path, depth: usize, found: &mut dyn FnMut(String)) {
    let Ok(entries) = fs::read_dir(folder) else { return };
    for entry in entries.flatten() {
        let Ok(kind) = entry.file_type() else { continue };
        if kind.is_dir() && depth > 0 {
            modaliases(&entry.path(), depth - 1, found);
        } else if kind.is_file() && entry.file_name() == "modalias" {
            let alias = fs::read_to_string(entry.path()).unwrap_or_default();
            if !alias.trim().is_empty() {
                found(alias.trim().to_owned());
            }
        }
    }
}

/// MODULE_INIT_COMPRESSED_FILE (include/uapi/linux/module.h): the kernel decompresses the module itself.
const COMPRESSED: u32 = 4;

fn insert(file: &Path, options: &str) -> Result<(), Errno> {
    let options = CString::new(options).map_err(|_| Errno::EINVAL)?;
    let module =
        fs::File::open(file).map_err(|error| Errno::from_raw(error.raw_os_error().unwrap_or(libc::EIO)))?;
    let flags = if file.extension().is_some_and(|kind| kind == "ko") {
        ModuleInitFlags::empty()
    } else {
        ModuleInitFlags::from_bits_retain(COMPRESSED)
    };
    match finit_module(&module, &options, flags) {
        // Already built in or loaded.
        Ok(()) | Err(Errno::EEXIST) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    #[test]
    fn pstore_is_held_back_until_it_is_allowed() {
        let mut coldplug = Coldplug::new("no kernel");
        coldplug.load("efi-pstore");
        assert!(coldplug.wants_pstore);
        coldplug.allow_pstore();
        assert!(!coldplug.wants_pstore);
    }

    #[test]
    fn an_emmc_names_its_driver_only_in_its_uevent() {
        let root = scratch();
        root.write("/sys/devices/pci0000:00/0000:00:1a.0/modalias", b"pci:v8086\n", 0o644).unwrap();
        let uevent = b"MMC_TYPE=MMC\nMMC_NAME=DA4064\nMODALIAS=mmc:block\n";
        root.write("/sys/bus/mmc/devices/mmc0:0001/uevent", uevent, 0o644).unwrap();
        assert_eq!(aliases(&root.path("/sys")), ["pci:v8086", "mmc:block"]);
    }
}
