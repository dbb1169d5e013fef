//! Replaces the online key. Machines refuse the old one as soon as they have heard of the new one.

use crate::recovery::backup::higher;
use crate::store::founding::{FoundingError, random};
use crate::store::keys::{KeyError, key_text, replace_private};
use crate::store::state_dir::StateDir;
use muster_protocol::keys::SecretKey;
use muster_protocol::signed::{Delegation, Recipient, Signed, SignedBy, Trust};
use muster_protocol::wire;
use std::path::Path;

/// A new online key without its delegation. Until [`Rotation::finish`], `muster serve` refuses to start.
#[must_use]
pub struct Rotation {
    pub number: u32,
    delegation: Signed<Delegation>,
}

/// Replaces the key. `root` was read from `path`.
pub fn begin(
    state: &StateDir,
    trust: &Trust,
    root: &SecretKey,
    path: &Path,
    now_unix: u64,
) -> Result<Rotation, FoundingError> {
    if root.public().verify != trust.root {
        return Err(KeyError::OtherRoot { path: path.into() }.into());
    }
    // It does not matter if this file is lost or damaged: the cluster's age gives a higher number.
    let known = std::fs::read(state.delegation()).ok().and_then(|bytes| {
        let signed: Signed<Delegation> = wire::decode(&bytes).ok()?;
        Some(signed.verify(SignedBy::Root(trust), &Recipient::default()).ok()?.get().number)
    });
    let number = higher(known.unwrap_or(0), &[], now_unix.saturating_sub(trust.build_epoch));
    let online = SecretKey::from_seed(random()?);
    let delegation = Delegation { number, online: online.public().verify };
    let delegation = Signed::by_key(trust.cluster, root, &delegation);
    replace_private(&state.key("online"), key_text(&online).as_bytes())?;
    Ok(Rotation { number, delegation })
}

impl Rotation {
    pub fn finish(self, state: &StateDir) -> Result<(), KeyError> {
        replace_private(&state.delegation(), &wire::encode(&self.delegation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::founding::create;
    use crate::store::keys::{read_key, read_online};
    use muster_protocol::roster::Operator;
    use muster_protocol::signed::VerifyError;

    #[test]
    fn the_old_online_key_is_refused_after_a_rotation_that_was_interrupted() {
        let folder = tempfile::tempdir().unwrap();
        let state = StateDir::new(folder.path().join("state"));
        let operator = Operator { name: "alice".into(), key: SecretKey::from_seed([1; 32]).public() };
        let trust = create(&state, "lab", operator, 1_000).unwrap();
        let path = state.key("root");
        let root = read_key(&path).unwrap();
        let old = read_online(&state, &trust).unwrap();

        let wrong = begin(&state, &trust, &SecretKey::from_seed([9; 32]), &path, 1_500);
        assert!(matches!(wrong, Err(FoundingError::Key(KeyError::OtherRoot { .. }))));
        assert_eq!(read_online(&state, &trust).unwrap().secret.seed(), old.secret.seed());

        let first = begin(&state, &trust, &root, &path, 1_500).unwrap().number;
        let told = read_online(&state, &trust).err().unwrap().to_string();
        assert!(told.contains("run it again"), "{told}");
        let rotation = begin(&state, &trust, &root, &path, 1_501).unwrap();
        let second = rotation.number;
        rotation.finish(&state).unwrap();
        assert!(first > old.number && second > first, "{first} {second}");

        let new = read_online(&state, &trust).unwrap();
        let recipient = Recipient { delegation: new.number, ..Recipient::default() };
        let clock = muster_protocol::signed::Clock { unix_ms: 1, nonce: [0; 16] };
        let verify = |key| {
            let signed = Signed::by_online(trust.cluster, key, &clock);
            signed.verify(SignedBy::Online(&trust), &recipient).map(drop)
        };
        assert_eq!(verify(&new), Ok(()));
        assert_eq!(verify(&old), Err(VerifyError::OldDelegation { have: 1, known: second }));
    }
}
