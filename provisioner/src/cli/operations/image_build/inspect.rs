//! Tells for which architecture a program is, and whether a directory has a stand-in.

use super::BuildArgs;
use muster_protocol::ids::Arch;
use std::io::Read;
use std::path::Path;

/// The machine that an ELF program is for (`e_machine`).
pub(super) fn elf_arch(program: &[u8]) -> Option<Arch> {
    match (program.get(..4)?, program.get(18..20)?) {
        (b"\x7fELF", [62, 0]) => Some(Arch::X86_64),
        (b"\x7fELF", [183, 0]) => Some(Arch::Aarch64),
        _ => None,
    }
}

/// A file that says what is a stand-in.
pub(super) const STAND_IN: &str = "STAND-IN";

/// A stand-in is registered only with `--stand-in`.
pub(super) fn stand_in(build: &BuildArgs, folder: Option<&Path>) -> anyhow::Result<Option<String>> {
    if let Some(Some(words)) = &build.stand_in {
        return Ok(Some(words.clone()));
    }
    let Some(path) = folder.map(|folder| folder.join(STAND_IN)).filter(|path| path.exists()) else {
        return Ok(None);
    };
    let mut text = String::new();
    std::fs::File::open(&path)?.take(1000).read_to_string(&mut text)?;
    let words = text.trim();
    anyhow::ensure!(
        build.stand_in.is_some(),
        "`{}` marks this as a stand-in: {words}\nhint: `muster fetch` downloads k3s and Kata; --stand-in accepts this one anyway",
        path.display()
    );
    Ok(Some(words.to_string()).filter(|words| !words.is_empty()))
}
