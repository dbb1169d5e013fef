//! Reads the variables in OVMF's flash file (edk2, MdeModulePkg/Include/Guid/VariableFormat.h).

use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::path::Path;

/// The headers of the firmware volume and of the variable store.
const FIRST: usize = 72 + 28;
/// AUTHENTICATED_VARIABLE_HEADER: a mark, the state at 2, the sizes of name and data at 36 and 40, the vendor at 44.
const HEADER: usize = 60;
const MARK: [u8; 2] = [0xaa, 0x55];
/// The state of a variable that was not deleted or replaced.
const ADDED: u8 = 0x3f;

/// The values by name and vendor.
pub(super) type Variables = BTreeMap<(String, Vec<u8>), Vec<u8>>;

pub(super) fn read(file: &Path) -> Result<Variables> {
    let flash = std::fs::read(file).with_context(|| file.display().to_string())?;
    let (mut variables, mut at) = (Variables::new(), FIRST);
    while let Some(header) = flash.get(at..at + HEADER).filter(|header| header.starts_with(&MARK)) {
        let size = |at: usize| anyhow::Ok(u32::from_le_bytes(header[at..at + 4].try_into()?) as usize);
        let end = at + HEADER + size(36)? + size(40)?;
        let (name, data) = flash.get(at + HEADER..end).context("a variable is cut off")?.split_at(size(36)?);
        if header[2] == ADDED {
            let name = name.iter().filter(|byte| **byte != 0).map(|byte| char::from(*byte)).collect();
            variables.insert((name, header[44..].to_vec()), data.to_vec());
        }
        at = end.next_multiple_of(4);
    }
    ensure!(variables.keys().any(|(name, _)| name == "BootOrder"), "{} has no boot order", file.display());
    Ok(variables)
}
