//! Sends requests to the cluster's API servers, as the cluster's admin. The credential comes from a server's
//! agent over the LAN. The provisioner never has it.

#[cfg(test)]
pub(crate) mod fake;

use super::credential::Credential;
use super::lan;
use super::provisioner::Client;
use crate::api::routes;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::Method;
use muster_identity::http::{Client as Http, RequestError, Response};
use muster_protocol::ids::Role;
use muster_protocol::roster::{Member, Roster};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use yaml_rust2::{Yaml, YamlLoader};
use zeroize::Zeroizing;

/// How long to wait for the provisioner. Without it, the roster on this host is used.
const PROVISIONER: Duration = Duration::from_secs(1);
/// How long to wait for one API server before the next one is asked.
const LIMIT: Duration = Duration::from_secs(10);
/// The pause before a request is repeated.
const PAUSE: Duration = Duration::from_secs(1);

/// The admin's credential as k3s writes it: PEM files in base64.
pub(crate) struct Admin {
    pub(crate) ca: String,
    pub(crate) certificate: String,
    pub(crate) key: Zeroizing<String>,
    port: u16,
}

/// Everything that is needed to use the cluster.
pub(crate) struct Access {
    pub(crate) cluster: String,
    /// The name of each server, and where its API is.
    pub(crate) servers: Vec<(String, SocketAddr)>,
    /// Where the API is on whichever server has the virtual address.
    pub(crate) vip: Option<SocketAddr>,
    pub(crate) admin: Admin,
}

impl Access {
    /// Asks the agents of all servers, and takes the first credential.
    pub(crate) fn ask(common: &Common) -> Result<Self, Failure> {
        let credential = Credential::load(common)?;
        Self::of(&credential, &newest_roster(common, &credential)?)
    }

    pub(crate) fn of(credential: &Credential, roster: &Roster) -> Result<Self, Failure> {
        let servers: Vec<&Member> = roster.nodes.iter().filter(|node| node.role == Role::Server).collect();
        let refusals = match lan::get_first(credential, &servers, "/kubeconfig")? {
            Ok(answer) => {
                let text = Zeroizing::new(String::from_utf8(answer.body)?);
                let admin = Admin::read(&text).context("a server's kubeconfig cannot be used")?;
                let server =
                    |member: &&Member| Some((member.name.to_string(), (member.address?, admin.port).into()));
                let servers = servers.iter().filter_map(server).collect();
                let vip = roster.vip.map(|vip| (vip, admin.port).into());
                return Ok(Self { cluster: credential.trust.cluster_name.clone(), servers, vip, admin });
            }
            Err(refusals) => refusals,
        };
        let denied =
            refusals.iter().any(|(_, answer)| answer.as_ref().is_ok_and(|answer| answer.status == 403));
        let why = |(name, answer): (String, Result<Response, RequestError>)| match answer {
            Ok(answer) => format!("{name}: {}", String::from_utf8_lossy(&answer.body).trim()),
            Err(error) => format!("{name}: {error}"),
        };
        let why: Vec<String> = refusals.into_iter().map(why).collect();
        let (code, why) = match why.is_empty() {
            true => (Code::NotFound, "no server is admitted yet".into()),
            false => (if denied { Code::Denied } else { Code::Failed }, why.join("; ")),
        };
        let hint = "hint: `muster status` shows whether a server is ready";
        Err(code.because(format!("no server gives access to the cluster: {why}\n{hint}")))
    }
}

/// Asks for a newer roster, because a server may have been added.
pub(crate) fn newest_roster(common: &Common, credential: &Credential) -> Result<Roster, Failure> {
    // The client keeps the roster that comes with the answer.
    let asked =
        Client::new(common).and_then(|mut client| client.call_within(&routes::STATUS, &(), PROVISIONER));
    match asked {
        Err(failure) if failure.code == Code::Usage => return Err(failure),
        Err(failure) => tracing::debug!(?failure, "the provisioner does not answer"),
        Ok(_) => {}
    }
    Ok(credential.known_roster()?)
}

impl Admin {
    /// Reads the file that k3s writes on each server.
    pub(crate) fn read(text: &str) -> anyhow::Result<Self> {
        let documents = YamlLoader::load_from_str(text).context("it is not YAML")?;
        let document = documents.first().context("it is empty")?;
        let (cluster, user) = (&document["clusters"][0]["cluster"], &document["users"][0]["user"]);
        let field = |part: &Yaml, name: &str| {
            part[name].as_str().map(ToString::to_string).with_context(|| format!("`{name}` is missing"))
        };
        let url = field(cluster, "server")?;
        let port = url.rsplit_once(':').and_then(|(_, port)| port.trim_end_matches('/').parse().ok());
        Ok(Self {
            ca: field(cluster, "certificate-authority-data")?,
            certificate: field(user, "client-certificate-data")?,
            key: Zeroizing::new(field(user, "client-key-data")?),
            port: port.with_context(|| format!("`{url}` has no port"))?,
        })
    }

    /// Trusts only this cluster's servers. Their certificates must name the address that is connected to.
    pub(crate) fn tls(&self) -> anyhow::Result<Arc<ClientConfig>> {
        let unbase64 = |text: &str| BASE64_STANDARD.decode(text).context("the credential is not base64");
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(&unbase64(&self.ca)?) {
            roots.add(certificate?)?;
        }
        let chain =
            CertificateDer::pem_slice_iter(&unbase64(&self.certificate)?).collect::<Result<_, _>>()?;
        let key = PrivateKeyDer::from_pem_slice(&Zeroizing::new(unbase64(&self.key)?))?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)?;
        Ok(Arc::new(config))
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiError {
    #[error("no API server answers")]
    Silent(#[source] RequestError),
    #[error("the API server refuses {request}: {message}")]
    Refused { request: String, status: u16, message: String },
    #[error("no API server is known")]
    NoServers,
}

impl ApiError {
    pub(crate) fn is(&self, code: u16) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == code)
    }

    fn is_temporary(&self) -> bool {
        matches!(self, Self::Silent(_) | Self::Refused { status: 429 | 500.., .. })
    }
}

/// A client for all API servers. It stays with one as long as that one answers.
pub(crate) struct Api {
    servers: Vec<Http>,
    /// Until then, requests are repeated if no server answers or the cluster is busy.
    pub(crate) retry_until: Option<Instant>,
}

impl Api {
    pub(crate) fn new(access: &Access) -> anyhow::Result<Self> {
        let config = access.admin.tls()?;
        let servers = access.servers.iter().map(|(_, api)| Http::new(*api, config.clone())).collect();
        Ok(Self { servers, retry_until: None })
    }

    pub(crate) async fn get(&mut self, path: &str) -> Result<Value, ApiError> {
        self.call(Method::GET, path, &Value::Null).await
    }

    /// Creates an object. If it exists already, an earlier try has made it and the answer was lost.
    pub(crate) async fn create(&mut self, path: &str, object: &Value) -> Result<Value, ApiError> {
        match self.call(Method::POST, path, object).await {
            Err(error) if error.is(409) => {
                let name = object["metadata"]["name"].as_str().unwrap_or_default();
                self.get(&format!("{path}/{name}")).await
            }
            answer => answer,
        }
    }

    /// Creates or updates the object at `path` with a server-side apply. Fields that only others have set stay.
    pub(crate) async fn apply(
        &mut self,
        path: &str,
        manager: &str,
        object: &Value,
    ) -> Result<Value, ApiError> {
        let path = format!("{path}?fieldManager={manager}&force=true");
        self.send(Method::PATCH, &path, "application/apply-patch+yaml", object).await
    }

    /// An answer that is not JSON is returned as a string.
    pub(crate) async fn call(&mut self, method: Method, path: &str, body: &Value) -> Result<Value, ApiError> {
        let kind = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        self.send(method, path, kind, body).await
    }

    async fn send(
        &mut self,
        method: Method,
        path: &str,
        kind: &'static str,
        body: &Value,
    ) -> Result<Value, ApiError> {
        loop {
            let answer = self.try_each(&method, path, kind, body).await;
            let has_time = self.retry_until.is_some_and(|end| Instant::now() < end);
            match answer {
                Err(error) if error.is_temporary() && has_time => tracing::debug!(%error, "asked again"),
                answer => return answer,
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn try_each(
        &mut self,
        method: &Method,
        path: &str,
        kind: &'static str,
        body: &Value,
    ) -> Result<Value, ApiError> {
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let mut failure = ApiError::NoServers;
        for _ in 0..self.servers.len() {
            match self.servers[0].request(method.clone(), path, kind, body.clone(), LIMIT).await {
                Ok(Response { status, body, .. }) => {
                    let value: Value = serde_json::from_slice(&body)
                        .unwrap_or_else(|_| String::from_utf8_lossy(&body).into());
                    if status < 300 {
                        return Ok(value);
                    }
                    let message = value["message"].as_str().map_or(format!("status {status}"), Into::into);
                    return Err(ApiError::Refused { request: format!("{method} {path}"), status, message });
                }
                Err(error) => failure = ApiError::Silent(error),
            }
            self.servers.rotate_left(1);
        }
        Err(failure)
    }
}

#[cfg(test)]
mod tests {
    use super::fake::{Fake, off};
    use super::*;

    #[tokio::test]
    async fn the_credential_of_k3s_yaml_opens_the_api() {
        let mut api = Api::new(&Fake::default().serve("127.0.0.1")).unwrap();
        assert_eq!(api.get("/readyz").await.unwrap(), "ok");
        assert!(api.get("/x").await.unwrap_err().is(404));
    }

    #[tokio::test]
    async fn a_server_whose_certificate_does_not_name_its_address_is_not_used() {
        let error = Api::new(&Fake::default().serve("127.0.0.2")).unwrap().get("/readyz").await.unwrap_err();
        assert!(format!("{:#}", anyhow::Error::new(error)).contains("not valid for name \"127.0.0.2\""));
    }

    #[tokio::test]
    async fn the_next_server_is_asked_if_one_is_off() {
        let mut access = Fake::default().serve("127.0.0.1");
        access.servers.insert(0, off());
        assert!(Api::new(&access).unwrap().get("/readyz").await.is_ok());
        access.servers.pop();
        assert!(matches!(Api::new(&access).unwrap().get("/readyz").await, Err(ApiError::Silent(_))));
    }

    #[test]
    fn what_is_no_kubeconfig_of_k3s_is_an_error() {
        for text in
            ["", "a: [", "clusters: []", "clusters:\n- cluster:\n    server: https://127.0.0.1:6443\n"]
        {
            assert!(Admin::read(text).is_err(), "{text}");
        }
    }
}
