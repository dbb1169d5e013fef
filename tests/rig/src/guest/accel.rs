//! Decides whether QEMU uses KVM or emulation. It starts a small guest first, because on some hosts `/dev/kvm` can be
//! opened, but its guests hang or crash at once.

use super::firmware::Firmware;
use super::spec::Arch;
use crate::child::Child;
use std::io::Read;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;
use std::sync::mpsc::channel;
use std::time::Duration;

/// A server has 750 MiB of translated code after its start. If there is no room, QEMU throws all of it away, and the
/// machine has to translate it again, which takes many seconds.
const TCG: &str = "tcg,thread=multi,tb-size=1024";
/// Firmware under KVM prints its first line within a second.
const LIMIT: Duration = Duration::from_secs(5);

/// QEMU's `-accel` option: `MUSTER_LAB_ACCEL` if it is set, KVM where it runs guests, else emulation.
pub(crate) fn accel(arch: Arch) -> String {
    static KVM: OnceLock<bool> = OnceLock::new();
    if let Ok(asked) = std::env::var("MUSTER_LAB_ACCEL") {
        return asked;
    }
    // KVM runs only guests of the host's own architecture. The lab was never tried with KVM on an arm64 host.
    let native = arch == Arch::X86_64 && cfg!(target_arch = "x86_64");
    match native && *KVM.get_or_init(kvm_runs_guests) {
        true => "kvm".into(),
        false => TCG.into(),
    }
}

/// Whether guests of this architecture are emulated. Then they are many times slower than real machines.
pub fn emulated(arch: Arch) -> bool {
    !accel(arch).starts_with("kvm")
}

/// Starts the firmware under KVM and waits for its first character.
fn kvm_runs_guests() -> bool {
    let Some((code, _)) = Firmware::find(Arch::X86_64) else { return false };
    let runs = Path::new("/dev/kvm").exists() && speaks(firmware_alone("kvm", code), LIMIT);
    eprintln!(
        "lab: x86-64 machines run {}",
        if runs { "with KVM" } else { "in emulation, because KVM is unavailable" }
    );
    runs
}

fn firmware_alone(accel: &str, code: &str) -> Command {
    let mut command = Command::new("qemu-system-x86_64");
    command.args([
        "-accel",
        accel,
        "-machine",
        "q35,smm=off",
        "-m",
        "256",
        "-nodefaults",
        "-display",
        "none",
    ]);
    command.args(["-drive", &format!("if=pflash,format=raw,readonly=on,file={code}"), "-serial", "stdio"]);
    command
}

fn speaks(command: Command, limit: Duration) -> bool {
    let Ok((guest, mut output)) = Child::start_piped("accel", command, Path::new("/dev/null")) else {
        return false;
    };
    let (tell, heard) = channel();
    // Ends with the guest.
    std::thread::spawn(move || tell.send(matches!(output.read(&mut [0]), Ok(1))));
    let speaks = heard.recv_timeout(limit).unwrap_or(false);
    guest.kill();
    speaks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "soak: it tests only the rig"]
    fn firmware_speaks_in_emulation_and_a_dead_guest_does_not() {
        let (code, _) = Firmware::find(Arch::X86_64).expect("OVMF is not installed");
        assert!(speaks(firmware_alone("tcg", code), Duration::from_secs(120)));
        assert!(!speaks(firmware_alone("no-such-accelerator", code), Duration::from_secs(120)));
    }
}
