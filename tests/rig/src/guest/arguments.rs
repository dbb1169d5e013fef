//! Makes QEMU's command line from a machine's description. Pure.

use super::devices::{self, USB};
use super::firmware::{Firmware, FirmwareKind};
use super::spec::{Arch, Bus, Direct, First, NicModel, Spec};
use std::path::{Path, PathBuf};

/// Where the machine is connected.
#[derive(Debug)]
pub(crate) struct Wiring {
    pub(crate) firmware: Firmware,
    /// One tap for each NIC.
    pub(crate) taps: Vec<String>,
    /// The directory with the ROMs of NICs.
    pub(crate) roms: PathBuf,
    /// One NBD socket for each disk.
    pub(crate) disks: Vec<PathBuf>,
    pub(crate) qmp: PathBuf,
}

pub(crate) fn program(arch: Arch) -> &'static str {
    match arch {
        Arch::X86_64 => "qemu-system-x86_64",
        Arch::Aarch64 => "qemu-system-aarch64",
    }
}

/// systemd-stub 254 and later adds this string to the command line of every UKI, so the image need not be changed.
///
/// `no_timer_check`: on a busy host, a guest may miss the first ticks of its timer, and the kernel panics with "IO-APIC +
/// timer doesn't work!" (seen on one of seven machines). KVM guests switch that test off. arm64 ignores it.
/// `lsm`: as Debian's, without BPF. systemd would load a BPF program for it, which takes 3 s in emulation.
/// `init_on_alloc`: emulated machines clear memory slowly, so they do it only where a program would see old data.
const KERNEL_EXTRA: &str = "type=11,value=io.systemd.stub.kernel-cmdline-extra=no_timer_check \
                            lsm=lockdown,,landlock,,yama,,apparmor init_on_alloc=0";

pub(crate) fn arguments(spec: &Spec, wiring: &Wiring, accel: &str) -> Vec<String> {
    let mut out = Words(Vec::new());
    out.two("-name", &format!("{},debug-threads=on", spec.name));
    out.two("-accel", accel);
    match spec.arch {
        Arch::X86_64 => {
            let smm = if wiring.firmware.kind == FirmwareKind::SecureBoot {
                // This build of OVMF lets only System Management Mode write its variables.
                out.two("-global", "driver=cfi.pflash01,property=secure,value=on");
                "on"
            } else {
                "off"
            };
            // Each device without a use is a driver to load and something that the firmware waits for.
            out.two("-machine", &format!("q35,smm={smm},vmport=off,i8042=off,sata=off,smbus=off"));
            // TCG is fastest with plain integer code: with ssse3, hashes and TLS take twice as long. Without svm, the
            // kernel does not load KVM. EDK2 and the kernel need rdrand for early random numbers.
            let emulated = "qemu64,-svm,+popcnt,+rdrand";
            out.two("-cpu", if accel.starts_with("kvm") { "host" } else { emulated });
        }
        // Debian 13's firmware boots from the network only if the processor makes random numbers, as `max` does. With
        // pauth and sve, `max` would be three times slower under TCG.
        Arch::Aarch64 => {
            out.two("-machine", "virt");
            out.two("-cpu", "max,pauth=off,sve=off");
        }
    }
    out.two("-m", &format!("{}M", spec.memory_mib));
    out.two("-smp", &spec.cpus.to_string());
    for word in ["-nodefaults", "-no-user-config"] {
        out.one(word);
    }
    out.two("-display", "none");
    out.two("-vga", if spec.display { "std" } else { "none" });
    out.two("-chardev", "stdio,id=console,signal=off");
    out.two("-serial", if spec.serial_port { "chardev:console" } else { "none" });
    out.two("-qmp", &format!("unix:{},server=on,wait=off", path(&wiring.qmp)));
    out.two("-device", "virtio-rng-pci");
    // Without flash memory, QEMU runs SeaBIOS.
    if wiring.firmware.kind != FirmwareKind::Bios {
        for (unit, (file, readonly)) in
            [(&wiring.firmware.code, "on"), (&wiring.firmware.variables, "off")].iter().enumerate()
        {
            out.two(
                "-drive",
                &format!("if=pflash,format=raw,unit={unit},readonly={readonly},file={}", path(file)),
            );
        }
    }
    for option in spec.hardware.smbios(&spec.serial, &spec.uuid) {
        out.two("-smbios", &option);
    }
    out.two("-smbios", KERNEL_EXTRA);
    if spec.arch == Arch::X86_64 {
        // The chipset's watchdog may restart the machine, as on real ones.
        out.two("-global", "ICH9-LPC.noreboot=off");
    }
    if spec.http {
        out.two("-fw_cfg", "name=opt/org.tianocore/IPv4PXESupport,string=n");
    }
    // With PXE over IPv6, the firmware waits for minutes before it tries anything else.
    out.two("-fw_cfg", "name=opt/org.tianocore/IPv6PXESupport,string=n");
    // Otherwise AAVMF waits five seconds in its boot menu.
    out.two("-boot", "menu=on,splash-time=0");

    let disks = spec.disks.len();
    // They count from 1, because with -kernel QEMU itself uses 0.
    let (disk_index, nic_index) = match spec.first {
        First::Disk => (1, 1 + disks),
        First::Network => (1 + spec.nics.len(), 1),
    };
    let has_stick = matches!(spec.direct, Some(Direct::Stick(_)));
    let has_usb_disk = spec.disks.iter().any(|disk| disk.bus == Bus::Usb);
    if has_stick || has_usb_disk || spec.nics.iter().any(|nic| nic.model == NicModel::Usb) {
        out.two("-device", &format!("qemu-xhci,id={USB}"));
    }
    for (n, (disk, socket)) in spec.disks.iter().zip(&wiring.disks).enumerate() {
        out.two(
            "-blockdev",
            &format!(
                "driver=nbd,node-name=disk{n},server.type=unix,server.path={},discard=unmap",
                path(socket)
            ),
        );
        devices::disk(n, disk, disk_index + n).iter().for_each(|device| out.two("-device", device));
    }
    for (n, (nic, tap)) in spec.nics.iter().zip(&wiring.taps).enumerate() {
        out.two("-netdev", &format!("tap,id=net{n},ifname={tap},script=no,downscript=no"));
        out.two(
            "-device",
            &devices::nic(
                n,
                nic,
                wiring.firmware.kind,
                &path(&wiring.roms),
                (!has_stick).then_some(nic_index + n),
            ),
        );
    }
    match &spec.direct {
        None => {}
        Some(Direct::Efi(file)) => out.two("-kernel", &path(file)),
        Some(Direct::Stick(file)) => {
            out.two("-drive", &format!("if=none,id=stick,format=raw,file={}", path(file)));
            out.two("-device", &format!("usb-storage,drive=stick,removable=on,bootindex={nic_index}"));
        }
        Some(Direct::Kernel { kernel, initrd, cmdline }) => {
            out.two("-kernel", &path(kernel));
            out.two("-initrd", &path(initrd));
            out.two("-append", cmdline);
        }
    }
    out.0
}

/// A comma ends a value in QEMU's options, so one in a path is doubled.
fn path(path: &Path) -> String {
    path.to_string_lossy().replace(',', ",,")
}

struct Words(Vec<String>);

impl Words {
    fn one(&mut self, word: &str) {
        self.0.push(word.into());
    }

    fn two(&mut self, option: &str, value: &str) {
        self.0.extend([option.into(), value.into()]);
    }
}
