//! Sends requests to any API server, with the administrator's certificate from `muster kubeconfig`. As kubectl
//! does, it trusts only the cluster's CA.

use crate::provisioner::Provisioner;
use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use ureq::tls::{Certificate, ClientCert, PemItem, PrivateKey, RootCerts, TlsConfig, parse_pem};

/// Use it on a thread in the LAN.
#[derive(Clone)]
pub struct Api(ureq::Agent);

impl Api {
    pub fn new(provisioner: &Provisioner) -> Result<Self> {
        // Not in the provisioner's directory, which tests search for the administrator's key.
        let dir = tempfile::tempdir()?;
        let file = dir.path().join("kubeconfig");
        provisioner.kubeconfig(&["--output", &file.to_string_lossy()])?;
        let text = std::fs::read_to_string(file)?;
        let pem = |key: &str| -> Result<Vec<u8>> {
            let value = text.lines().find_map(|line| line.trim().strip_prefix(key));
            Ok(BASE64_STANDARD.decode(value.with_context(|| format!("the kubeconfig has no {key}"))?)?)
        };
        let certificates = |key: &str| -> Result<Vec<Certificate<'static>>> {
            Ok(parse_pem(&pem(key)?)
                .filter_map(|item| if let Ok(PemItem::Certificate(one)) = item { Some(one) } else { None })
                .collect())
        };
        let chain = certificates("client-certificate-data: ")?;
        let login = ClientCert::new_with_certs(&chain, PrivateKey::from_pem(&pem("client-key-data: ")?)?);
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .client_cert(Some(login))
            .root_certs(RootCerts::new_with_certs(&certificates("certificate-authority-data: ")?));
        Ok(Self(ureq::Agent::config_builder().tls_config(tls.build()).proxy(None).build().into()))
    }

    /// `None` unless the server answers with success, and in time.
    pub fn get(&self, server: Ipv4Addr, path: &str, limit: Duration) -> Option<Value> {
        let request = self.0.get(format!("https://{server}:6443{path}"));
        let mut response = request.config().timeout_global(Some(limit)).build().call().ok()?;
        // The list of a long run's writes exceeds the default limit.
        serde_json::from_slice(&response.body_mut().with_config().limit(1 << 30).read_to_vec().ok()?).ok()
    }

    /// Whether the server has applied the merge patch, and said so in time.
    pub fn patch(&self, server: Ipv4Addr, path: &str, patch: &Value, limit: Duration) -> bool {
        let request =
            self.0.patch(format!("https://{server}:6443{path}")).content_type("application/merge-patch+json");
        let response = request.config().timeout_global(Some(limit)).build().send(patch.to_string());
        response.is_ok_and(|mut response| response.body_mut().read_to_vec().is_ok())
    }

    /// Whether the server has created the object, and said so in time.
    pub fn create(&self, server: Ipv4Addr, path: &str, object: &Value, limit: Duration) -> bool {
        let request = self.0.post(format!("https://{server}:6443{path}")).content_type("application/json");
        let response = request.config().timeout_global(Some(limit)).build().send(object.to_string());
        // Only a connection whose response was read is used again.
        response
            .is_ok_and(|mut response| response.status() == 201 && response.body_mut().read_to_vec().is_ok())
    }
}
