//! Makes certificate authorities (CAs) and certificates, in the same files as k3s.
//!
//! A CA on the disk is used again, as k3s does. So two clusters can have the same CA by mistake. The issuer is made
//! again from the key and the common name, so only the stand-in's own CAs can be used again.

use crate::base::clock::unix_now;
use crate::base::paths::write;
use anyhow::{Context, Result};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use sha2::{Digest, Sha256};
use std::path::Path;
use std::time::{Duration, SystemTime};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);

/// A certificate authority that can sign.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub pem: String,
}

/// Whom a certificate is for.
pub struct Leaf<'a> {
    pub name: &'a str,
    pub group: Option<&'a str>,
    pub sans: &'a [String],
}

impl Authority {
    /// Reads `<stem>.crt` and `<stem>.key`, or makes them. As in k3s, the CA's name ends with the time in seconds.
    pub fn ensure(stem: &Path, name: &str) -> Result<Self> {
        let (crt, key) = (stem.with_extension("crt"), stem.with_extension("key"));
        if crt.exists() && key.exists() { Self::load(&crt, &key) } else { Self::make(&crt, &key, name) }
    }

    fn load(crt: &Path, key_file: &Path) -> Result<Self> {
        let pem = read(crt)?;
        let name = CertificateDer::from_pem_slice(pem.as_bytes()).ok().and_then(|der| common_name(&der));
        let name =
            name.with_context(|| format!("{} is not one of the stand-in's certificates", crt.display()))?;
        let key = KeyPair::from_pem(&read(key_file)?)?;
        Ok(Self { issuer: Issuer::new(ca_params(&name), key), pem })
    }

    fn make(crt: &Path, key_file: &Path, name: &str) -> Result<Self> {
        let params = ca_params(&format!("{name}@{}", unix_now()));
        let key = KeyPair::generate()?;
        let pem = params.self_signed(&key)?.pem();
        store(key_file, 0o600, &key.serialize_pem())?;
        store(crt, 0o644, &pem)?;
        Ok(Self { issuer: Issuer::new(params, key), pem })
    }

    /// Makes a certificate and its key as PEM, for both clients and servers.
    pub fn leaf(&self, leaf: &Leaf<'_>) -> Result<(String, String)> {
        let mut params = CertificateParams::new(leaf.sans.to_vec())?;
        params.distinguished_name = DistinguishedName::new();
        if let Some(group) = leaf.group {
            params.distinguished_name.push(DnType::OrganizationName, group);
        }
        params.distinguished_name.push(DnType::CommonName, leaf.name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        params.not_before = (SystemTime::now() - HOUR).into();
        params.not_after = (SystemTime::now() + 365 * DAY).into();
        let key = KeyPair::generate()?;
        Ok((params.signed_by(&key, &self.issuer)?.pem(), key.serialize_pem()))
    }

    /// Makes a certificate and writes it to `<stem>.crt` and `<stem>.key`.
    pub fn write_leaf(&self, stem: &Path, leaf: &Leaf<'_>) -> Result<()> {
        let (crt, key) = self.leaf(leaf)?;
        store(&stem.with_extension("key"), 0o600, &key)?;
        store(&stem.with_extension("crt"), 0o644, &crt)
    }
}

/// As seen on a real k3s, a CA is valid for ten years, from an hour before it was made.
fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyEncipherment,
        KeyUsagePurpose::KeyCertSign,
    ];
    params.not_before = (SystemTime::now() - HOUR).into();
    params.not_after = (SystemTime::now() + 3650 * DAY).into();
    params
}

/// The user and the group of a client's certificate, as Kubernetes reads them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub name: String,
    pub group: Option<String>,
}

impl Subject {
    /// Our CAs have no organisation, so any that is found is the subject's.
    pub fn of(der: &[u8]) -> Option<Self> {
        const ORGANIZATION: u8 = 10;
        Some(Self { name: common_name(der)?, group: last_attribute(der, ORGANIZATION) })
    }
}

fn common_name(der: &[u8]) -> Option<String> {
    const COMMON_NAME: u8 = 3;
    last_attribute(der, COMMON_NAME)
}

/// The last attribute 2.5.4.`kind` is the subject's, because the issuer comes before it (RFC 5280, 4.1).
fn last_attribute(der: &[u8], kind: u8) -> Option<String> {
    let oid = [0x06, 0x03, 0x55, 0x04, kind];
    let at = der.windows(oid.len()).rposition(|w| w == oid)? + oid.len();
    let length = usize::from(*der.get(at + 1)?);
    let text = der.get(at + 2..at + 2 + length)?;
    (length < 128).then(|| String::from_utf8(text.to_vec()).ok())?
}

/// The hash in a K10 token. For one certificate it is that of the PEM as served, for a bundle that of the root's DER.
pub fn ca_hash(pem: &[u8]) -> [u8; 32] {
    let certs: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
    match certs.as_slice() {
        [_, .., root] => Sha256::digest(root).into(),
        [] | [_] => Sha256::digest(pem).into(),
    }
}

pub fn sha256_hex(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|b| format!("{b:02x}")).collect()
}

pub fn read(file: &Path) -> Result<String> {
    std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
}

pub fn store(file: &Path, mode: u32, text: &str) -> Result<()> {
    write(file, mode, text.as_bytes()).with_context(|| format!("cannot write {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use k3s_model::ids::CaHash;
    use k3s_model::token::Token;

    #[test]
    fn the_recorded_token_has_the_hash_of_the_recorded_ca() {
        let pem = include_bytes!("../../fixtures/cacerts.pem");
        let token = Token::parse(include_str!("../../fixtures/server-token.txt")).unwrap();
        assert_eq!(token.ca, Some(CaHash(ca_hash(pem))));
    }

    #[test]
    fn the_hash_of_a_bundle_is_that_of_its_root_s_der() {
        let one = include_str!("../../fixtures/cacerts.pem");
        let der = CertificateDer::from_pem_slice(one.as_bytes()).unwrap();
        let want: [u8; 32] = Sha256::digest(&der).into();
        assert_eq!(ca_hash(format!("{one}{one}").as_bytes()), want);
    }

    #[test]
    fn the_recorded_ca_has_its_common_name() {
        let der = CertificateDer::from_pem_slice(include_bytes!("../../fixtures/cacerts.pem")).unwrap();
        assert_eq!(common_name(&der).as_deref(), Some("k3s-server-ca@1795489780"));
        assert_eq!(common_name(b"nonsense"), None);
    }

    #[test]
    fn a_ca_read_back_is_the_same_issuer() {
        let dir = tempfile::tempdir().unwrap();
        let stem = dir.path().join("server-ca");
        let made = Authority::ensure(&stem, "k3s-server-ca").unwrap();
        let read = Authority::ensure(&stem, "k3s-server-ca").unwrap();
        assert_eq!(made.pem, read.pem);
        let (crt, _) = read.leaf(&Leaf { name: "x", group: Some("g"), sans: &["127.0.0.1".into()] }).unwrap();
        let der = CertificateDer::from_pem_slice(crt.as_bytes()).unwrap();
        assert_eq!(Subject::of(&der), Some(Subject { name: "x".into(), group: Some("g".into()) }));
    }
}
