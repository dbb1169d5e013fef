//! The node key: read from the installed disk or from the firmware, or made new.
//! It never leaves this machine.

use crate::efi::bootentry::Variables;
use crate::efi::efivars::Efivars;
use anyhow::Context;
use muster_protocol::keys::{Fingerprint, SecretKey};
use std::path::Path;
use zeroize::Zeroizing;

/// Muster's vendor GUID for EFI variables.
pub(super) const VENDOR: &str = "5b0f6a2e-9a53-4c1f-8e21-6d7573746572";
/// The variable that holds the 32 bytes of the key's seed.
pub(super) const NAME: &str = "MusterNodeKey";

/// Where the key is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyStorage {
    Disk,
    Firmware,
    /// In memory only. Until the machine is installed, every boot makes another key.
    Memory,
    /// In memory, until the machine knows that it is declared. Nothing may be written to somebody else's PC.
    Unsaved,
}

#[derive(Debug)]
pub(super) struct NodeKey {
    pub secret: SecretKey,
    pub storage: KeyStorage,
    /// The key in the firmware, if the disk has another one. The machine keeps it.
    pub other_in_firmware: Option<Fingerprint>,
}

/// Takes the key from the disk, else from the firmware, else `had`, else makes one with `new`. Copies it to
/// the firmware if possible and if there is none; a new one only if the machine `is_declared`.
/// `had` is the key that this boot has used so far: it was admitted, and may have an order.
pub(super) fn find(
    on_disk: Option<SecretKey>,
    mut firmware: Option<&mut dyn Variables>,
    had: Option<SecretKey>,
    is_declared: bool,
    new: impl FnOnce() -> anyhow::Result<[u8; 32]>,
) -> anyhow::Result<NodeKey> {
    let stored = match firmware.as_mut().map(|variables| stored(*variables)) {
        Some(Ok(stored)) => stored,
        // Do not overwrite it: it may be the key with which this machine was admitted.
        Some(Err(error)) => {
            tracing::warn!(%error, "cannot read the node key from the firmware");
            firmware = None;
            None
        }
        None => None,
    };
    let (secret, found) = match (on_disk, &stored) {
        (Some(secret), _) => (secret, KeyStorage::Disk),
        (None, Some(seed)) => (SecretKey::from_seed(**seed), KeyStorage::Firmware),
        (None, None) => {
            let secret = match had {
                Some(had) => had,
                None => SecretKey::from_seed(new().context("generating a node key")?),
            };
            (secret, KeyStorage::Memory)
        }
    };
    if let Some(seed) = stored {
        let in_firmware = SecretKey::from_seed(*seed).public().fingerprint();
        let other_in_firmware = (in_firmware != secret.public().fingerprint()).then_some(in_firmware);
        return Ok(NodeKey { secret, storage: found, other_in_firmware });
    }
    if found == KeyStorage::Memory && firmware.is_some() && !is_declared {
        return Ok(NodeKey { secret, storage: KeyStorage::Unsaved, other_in_firmware: None });
    }
    let storage = match firmware.map(|variables| variables.write(NAME, secret.seed())) {
        Some(Ok(())) if found == KeyStorage::Memory => KeyStorage::Firmware,
        Some(Ok(())) | None => found,
        Some(Err(error)) => {
            tracing::warn!(%error, "cannot store the node key in the firmware");
            found
        }
    };
    Ok(NodeKey { secret, storage, other_in_firmware: None })
}

/// The fingerprint of the key in the firmware. `None` if there is none, or if it cannot be read.
pub(super) fn in_firmware(root: &Path) -> Option<Fingerprint> {
    let seed = stored(&mut Efivars::at(root, VENDOR)?).ok()??;
    Some(SecretKey::from_seed(*seed).public().fingerprint())
}

/// Deletes this key from the firmware. Another key stays: it belongs to the node that this machine was before a disk moved.
pub(super) fn delete_from_firmware(root: &Path, key: Fingerprint) -> std::io::Result<()> {
    let Some(mut variables) = Efivars::at(root, VENDOR) else { return Ok(()) };
    let found = stored(&mut variables)?.map(|seed| SecretKey::from_seed(*seed).public().fingerprint());
    if found == Some(key) { variables.delete(NAME) } else { Ok(()) }
}

/// Reads the seed from the firmware. A variable of the wrong length counts as absent and is overwritten.
fn stored(variables: &mut dyn Variables) -> std::io::Result<Option<Zeroizing<[u8; 32]>>> {
    let Some(bytes) = variables.read(NAME)?.map(Zeroizing::new) else { return Ok(None) };
    Ok(<[u8; 32]>::try_from(bytes.as_slice()).ok().map(Zeroizing::new))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Firmware;

    fn with_key(seed: Vec<u8>) -> Firmware {
        Firmware { variables: [(NAME.into(), seed)].into(), ..Firmware::default() }
    }

    fn new() -> anyhow::Result<[u8; 32]> {
        Ok([1; 32])
    }

    fn never() -> anyhow::Result<[u8; 32]> {
        panic!("a key was made although there was one")
    }

    #[test]
    fn a_new_key_is_kept_by_the_firmware_and_found_there_again() {
        let mut firmware = Firmware::default();
        let key = find(None, Some(&mut firmware), None, true, new).unwrap();
        assert_eq!((key.storage, key.secret.seed()), (KeyStorage::Firmware, &[1; 32]));
        let again = find(None, Some(&mut firmware), None, true, never).unwrap();
        assert_eq!(
            (again.storage, again.secret.seed(), firmware.writes),
            (KeyStorage::Firmware, &[1; 32], 1)
        );
    }

    #[test]
    fn a_machine_that_may_be_somebody_elses_gets_no_key_in_its_firmware() {
        let mut firmware = Firmware::default();
        let key = find(None, Some(&mut firmware), None, false, new).unwrap();
        assert_eq!((key.storage, firmware.writes), (KeyStorage::Unsaved, 0));
        let saved = find(None, Some(&mut firmware), Some(key.secret), true, never).unwrap();
        assert_eq!((saved.storage, saved.secret.seed()), (KeyStorage::Firmware, &[1; 32]));
    }

    #[test]
    fn the_disks_key_is_copied_to_a_firmware_that_has_none() {
        let mut firmware = Firmware::default();
        for _ in 0..2 {
            let key =
                find(Some(SecretKey::from_seed([3; 32])), Some(&mut firmware), None, true, never).unwrap();
            assert_eq!((key.storage, key.secret.seed()), (KeyStorage::Disk, &[3; 32]));
            assert_eq!(key.other_in_firmware, None);
        }
        assert_eq!((firmware.variables.remove(NAME), firmware.writes), (Some(vec![3; 32]), 1));
    }

    #[test]
    fn a_machine_keeps_its_own_key_when_it_gets_another_nodes_disk() {
        let mut firmware = with_key(vec![2; 32]);
        let key = find(Some(SecretKey::from_seed([3; 32])), Some(&mut firmware), None, true, never).unwrap();
        assert_eq!((key.storage, key.secret.seed()), (KeyStorage::Disk, &[3; 32]));
        assert_eq!(key.other_in_firmware, Some(SecretKey::from_seed([2; 32]).public().fingerprint()));
        assert_eq!((firmware.variables.remove(NAME), firmware.writes), (Some(vec![2; 32]), 0));
    }

    #[test]
    fn without_a_place_the_key_lives_in_memory_and_says_so() {
        assert_eq!(find(None, None, None, true, new).unwrap().storage, KeyStorage::Memory);
        let mut broken = Firmware { is_full: true, ..Firmware::default() };
        assert_eq!(find(None, Some(&mut broken), None, true, new).unwrap().storage, KeyStorage::Memory);
    }

    #[test]
    fn a_machine_that_starts_over_keeps_its_key_where_nothing_else_does() {
        let had = || Some(SecretKey::from_seed([4; 32]));
        let key = find(None, None, had(), true, never).unwrap();
        assert_eq!((key.storage, key.secret.seed()), (KeyStorage::Memory, &[4; 32]));
        // A stored key wins over one in memory.
        let mut firmware = with_key(vec![2; 32]);
        assert_eq!(find(None, Some(&mut firmware), had(), true, never).unwrap().secret.seed(), &[2; 32]);
        let mut empty = Firmware::default();
        let key = find(None, Some(&mut empty), had(), true, never).unwrap();
        assert_eq!((key.storage, empty.variables.remove(NAME)), (KeyStorage::Firmware, Some(vec![4; 32])));
    }

    #[test]
    fn a_key_that_cannot_be_read_is_not_written_over() {
        let mut firmware = Firmware { unreadable: vec![NAME], ..with_key(vec![2; 32]) };
        assert_eq!(find(None, Some(&mut firmware), None, true, new).unwrap().storage, KeyStorage::Memory);
        let disk = find(Some(SecretKey::from_seed([3; 32])), Some(&mut firmware), None, true, never).unwrap();
        assert_eq!((disk.storage, firmware.writes), (KeyStorage::Disk, 0));
        firmware.unreadable.clear();
        assert_eq!(find(None, Some(&mut firmware), None, true, never).unwrap().secret.seed(), &[2; 32]);
    }

    #[test]
    fn a_variable_of_the_wrong_length_is_written_anew() {
        let mut firmware = with_key(vec![2; 31]);
        assert_eq!(find(None, Some(&mut firmware), None, true, new).unwrap().storage, KeyStorage::Firmware);
        assert_eq!(firmware.variables.remove(NAME), Some(vec![1; 32]));
    }
}
