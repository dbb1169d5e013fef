//! Finds the UEFI firmware for a machine, and makes the file with its variables, which stay over power cycles.

use super::spec::Arch;
use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};

/// (code, variables). The first pair that exists is used. The paths are those of Debian 12 and 13.
const X86_64: &[(&str, &str)] = &[("/usr/share/OVMF/OVMF_CODE_4M.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd")];
const AARCH64: &[(&str, &str)] = &[
    ("/usr/share/AAVMF/AAVMF_CODE.no-secboot.fd", "/usr/share/AAVMF/AAVMF_VARS.fd"),
    ("/usr/share/AAVMF/AAVMF_CODE.fd", "/usr/share/AAVMF/AAVMF_VARS.fd"),
];
const X86_64_SECURE_BOOT: (&str, &str) =
    ("/usr/share/OVMF/OVMF_CODE_4M.ms.fd", "/usr/share/OVMF/OVMF_VARS_4M.ms.fd");
/// The flash memory of QEMU's `virt` machine has this size and accepts no smaller file.
const VIRT_FLASH: u64 = 64 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirmwareKind {
    Uefi,
    /// UEFI with Microsoft's keys enrolled.
    SecureBoot,
    /// SeaBIOS.
    Bios,
}

#[derive(Debug, Clone)]
pub(crate) struct Firmware {
    pub(crate) kind: FirmwareKind,
    pub(crate) code: PathBuf,
    pub(crate) variables: PathBuf,
}

impl Firmware {
    /// The installed firmware: its code and a template of its variables.
    pub(crate) fn find(arch: Arch) -> Option<(&'static str, &'static str)> {
        let pairs = match arch {
            Arch::X86_64 => X86_64,
            Arch::Aarch64 => AARCH64,
        };
        pairs.iter().copied().find(|(code, vars)| Path::new(code).exists() && Path::new(vars).exists())
    }

    /// Finds the code, and makes the machine's own variables if it has none yet.
    pub(crate) fn prepare(arch: Arch, folder: &Path, name: &str) -> Result<Self> {
        let Some((code, template)) = Self::find(arch) else {
            let package = match arch {
                Arch::X86_64 => "ovmf",
                Arch::Aarch64 => "qemu-efi-aarch64",
            };
            bail!("no {} firmware\nhint: apt-get install {package}", arch.word());
        };
        let variables = folder.join(format!("{name}.vars"));
        if !variables.exists() {
            std::fs::copy(template, &variables).with_context(|| format!("copying {template}"))?;
        }
        let mut code = PathBuf::from(code);
        if arch == Arch::Aarch64 {
            pad(&variables)?;
            if code.metadata()?.len() < VIRT_FLASH {
                let padded = folder.join(format!("{name}.code"));
                std::fs::copy(&code, &padded).with_context(|| format!("copying {}", code.display()))?;
                pad(&padded)?;
                code = padded;
            }
        }
        Ok(Self { kind: FirmwareKind::Uefi, code, variables })
    }

    /// Changes to another firmware for x86-64, and resets the variables.
    pub(crate) fn replace(&mut self, kind: FirmwareKind) -> Result<()> {
        let (code, template) = match kind {
            FirmwareKind::SecureBoot => X86_64_SECURE_BOOT,
            FirmwareKind::Uefi | FirmwareKind::Bios => Self::find(Arch::X86_64).context("no OVMF")?,
        };
        std::fs::copy(template, &self.variables).with_context(|| format!("copying {template}"))?;
        self.kind = kind;
        self.code = code.into();
        Ok(())
    }
}

fn pad(file: &Path) -> Result<()> {
    let what = || format!("padding {}", file.display());
    let open = std::fs::File::options().write(true).open(file).with_context(what)?;
    if open.metadata().with_context(what)?.len() < VIRT_FLASH {
        open.set_len(VIRT_FLASH).with_context(what)?;
    }
    Ok(())
}
