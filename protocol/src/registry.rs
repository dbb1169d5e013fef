//! Registries of container images: their mirrors, and logins that are encrypted for each node.

use crate::ids::ClusterId;
use crate::ids::hex_id;
use crate::keys::{PublicKey, SecretKey};
use crate::sealed::{SealError, SealedBox, Secret};
use crate::signed::{Recipient, Signed, SignedBy};
use crate::wire::{self, Growing, Wire};
use alloc::{string::String, vec::Vec};
use core::fmt;
use rand_core::CryptoRng;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, Zeroizing};

hex_id!(
    /// Identifies a password, and tells nothing about it: 16 random bytes.
    LoginId,
    16
);

/// A registry in `cluster.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registry {
    /// As in the names of its images: `ghcr.io`, `10.77.0.5:5000`.
    pub host: String,
    /// URLs that are tried before the registry itself.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mirrors: Vec<String>,
    /// The login that nodes use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<LoginId>,
}

/// What is encrypted.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    pub id: LoginId,
    /// Nodes use the password for no other registry.
    pub host: String,
    pub username: String,
    pub password: String,
}

impl Wire for Login {
    type Form = Growing;
}

impl Drop for Login {
    fn drop(&mut self) {
        self.password.zeroize();
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Login({} at {})", self.username, self.host)
    }
}

/// A login, encrypted for one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedLogin {
    pub id: LoginId,
    pub sealed: Signed<SealedBox>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    #[error("the login was not encrypted by anyone in the roster")]
    UnknownSender,
    #[error("cannot decrypt the login")]
    Seal(#[from] SealError),
    #[error("the login is not valid")]
    Malformed,
}

impl Login {
    pub fn seal(
        &self,
        cluster: ClusterId,
        from: &SecretKey,
        to: &PublicKey,
        rng: &mut impl CryptoRng,
    ) -> Result<SealedLogin, SealError> {
        let plain = Zeroizing::new(wire::encode(self));
        let print = from.public().fingerprint();
        let sealed = SealedBox::seal(cluster, Secret::RegistryLogin, &plain, print, to, rng)?;
        Ok(SealedLogin { id: self.id, sealed: Signed::by_key(cluster, from, &sealed) })
    }
}

impl SealedLogin {
    /// Opens it if one of `senders` made it.
    pub fn open<'a>(
        &self,
        cluster: ClusterId,
        senders: impl IntoIterator<Item = &'a PublicKey>,
        me: &SecretKey,
    ) -> Result<Login, LoginError> {
        let opened = senders.into_iter().find_map(|sender| self.by(cluster, sender));
        let sealed = opened.ok_or(LoginError::UnknownSender)?;
        if sealed.secret != Secret::RegistryLogin {
            return Err(LoginError::Malformed);
        }
        let plain = sealed.open(cluster, me)?;
        let login: Login = wire::decode(&plain).map_err(|_| LoginError::Malformed)?;
        if login.id == self.id { Ok(login) } else { Err(LoginError::Malformed) }
    }

    /// The box, if this sender made it.
    pub fn by(&self, cluster: ClusterId, sender: &PublicKey) -> Option<SealedBox> {
        let verified = self.sealed.verify(SignedBy::Key(cluster, sender), &Recipient::default()).ok()?;
        Some(verified.into_inner()).filter(|sealed| sealed.from == sender.fingerprint())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{format, string::ToString};

    #[test]
    fn a_login_is_opened_by_its_recipient_if_a_known_key_made_it() {
        let [operator, node, other] = [1, 2, 3].map(|seed| SecretKey::from_seed([seed; 32]));
        let cluster = ClusterId([9; 16]);
        let login = Login {
            id: LoginId([4; 16]),
            host: "ghcr.io".into(),
            username: "bot".into(),
            password: "hunter2-hunter2".into(),
        };
        let mut random = rand_core::UnwrapErr(getrandom::SysRng);
        let sealed = login.seal(cluster, &operator, &node.public(), &mut random).unwrap();
        let open = |by: &SecretKey, me| sealed.open(cluster, [&other.public(), &by.public()], me);
        assert_eq!(open(&operator, &node), Ok(login.clone()));
        assert_eq!(open(&node, &node), Err(LoginError::UnknownSender));
        assert!(matches!(open(&operator, &other), Err(LoginError::Seal(_))));
        let renamed = SealedLogin { id: LoginId([5; 16]), ..sealed.clone() };
        assert_eq!(renamed.open(cluster, [&operator.public()], &node), Err(LoginError::Malformed));
        assert!(!format!("{login:?} {sealed:?}").contains("hunter2"));
        assert!(!serde_json::to_string(&sealed).unwrap().contains(&login.password.to_string()));
    }
}
