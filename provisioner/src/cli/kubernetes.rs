//! Sends requests to the cluster's API servers, as the cluster's admin. The credential comes from a server's
//! agent over the LAN. The provisioner never has it.

#[cfg(test)]
pub(super) mod fake;

use super::client::Client;
use super::credential::Credential;
use super::exit::{Code, Failure};
use super::{Common, lan};
use crate::status::summary::Picture;
use anyhow::Context;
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

/// How long to wait for the provisioner. Without it, the roster on this computer is used.
const PROVISIONER: Duration = Duration::from_secs(1);
/// How long to wait for one API server before the next one is asked.
const LIMIT: Duration = Duration::from_secs(10);
/// The pause before a request is repeated.
const PAUSE: Duration = Duration::from_secs(1);

/// The admin's credential as k3s writes it: PEM files in base64.
pub(super) struct Admin {
    pub(super) ca: String,
    pub(super) certificate: String,
    pub(super) key: Zeroizing<String>,
    port: u16,
}

/// A server of the cluster and where its API is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Server {
    pub(super) name: String,
    pub(super) api: SocketAddr,
}

/// Everything that is needed to use the cluster.
pub(super) struct Access {
    pub(super) cluster: String,
    pub(super) servers: Vec<Server>,
    pub(super) admin: Admin,
}

impl Access {
    /// Asks the agents of all servers, and takes the first credential.
    pub(super) fn ask(common: &Common) -> Result<Self, Failure> {
        let credential = Credential::load(common)?;
        let roster = newest_roster(common, &credential)?;
        let servers: Vec<&Member> = roster.nodes.iter().filter(|node| node.role == Role::Server).collect();
        let refusals = match lan::get_first(&credential, &servers, "/kubeconfig")? {
            Ok(answer) => {
                let text = Zeroizing::new(String::from_utf8(answer.body)?);
                let admin = Admin::read(&text).context("a server's kubeconfig cannot be used")?;
                return Ok(Self::new(&credential.trust.cluster_name, &servers, admin));
            }
            Err(refusals) => refusals,
        };
        let denied =
            refusals.iter().any(|(_, answer)| answer.as_ref().is_ok_and(|answer| answer.status == 403));
        let why = |(name, answer): (String, Result<Response, RequestError>)| match answer {
            Ok(answer) => format!("{name}: {}", String::from_utf8_lossy(&answer.body).trim()),
            Err(error) => format!("{name}: {error}"),
        };
        let (code, why) = match refusals.is_empty() {
            true => (Code::NotFound, "no server is admitted yet".into()),
            false => {
                let why: Vec<String> = refusals.into_iter().map(why).collect();
                (if denied { Code::Denied } else { Code::Failed }, why.join("; "))
            }
        };
        let hint = "hint: `muster status` shows whether a server is ready";
        Err(Failure::new(code, anyhow::anyhow!("no server gives access to the cluster: {why}\n{hint}")))
    }

    fn new(cluster: &str, servers: &[&Member], admin: Admin) -> Self {
        let server = |member: &&Member| {
            let api = SocketAddr::new(member.address?.into(), admin.port);
            Some(Server { name: member.name.to_string(), api })
        };
        Self { cluster: cluster.into(), servers: servers.iter().filter_map(server).collect(), admin }
    }
}

/// Asks for a newer roster, because a server may have been added.
fn newest_roster(common: &Common, credential: &Credential) -> Result<Roster, Failure> {
    // The client keeps the roster that comes with the answer.
    let asked =
        Client::new(common).and_then(|mut client| client.get_soon::<Picture>("/v1/status", PROVISIONER));
    match asked {
        Err(failure) if failure.code == Code::Usage => return Err(failure),
        Err(failure) => tracing::debug!(?failure, "the provisioner does not answer"),
        Ok(_) => {}
    }
    Ok(credential.known_roster()?)
}

impl Admin {
    /// Reads the file that k3s writes on each server.
    pub(super) fn read(text: &str) -> anyhow::Result<Self> {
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
    pub(super) fn tls(&self) -> anyhow::Result<Arc<ClientConfig>> {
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

/// A PEM section is base64 between two lines, so the PEM reader decodes any base64.
fn unbase64(text: &str) -> anyhow::Result<Vec<u8>> {
    let section = Zeroizing::new(format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n"));
    let bytes = CertificateDer::from_pem_slice(section.as_bytes()).context("the credential is not base64")?;
    Ok(bytes.to_vec())
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error("no API server answers")]
    Silent(#[source] RequestError),
    #[error("the API server refuses {request}: {message}")]
    Refused { request: String, status: u16, message: String },
    #[error("there is no API server to ask")]
    NoServers,
}

impl ApiError {
    pub(super) fn is(&self, code: u16) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == code)
    }

    fn is_temporary(&self) -> bool {
        match self {
            Self::Silent(_) => true,
            Self::Refused { status, .. } => *status == 429 || *status >= 500,
            Self::NoServers => false,
        }
    }
}

/// A client for all API servers. It stays with one as long as that one answers.
pub(super) struct Api {
    servers: Vec<Http>,
    current: usize,
    retry_until: Option<Instant>,
}

impl Api {
    pub(super) fn new(access: &Access) -> anyhow::Result<Self> {
        let config = access.admin.tls()?;
        let servers = access.servers.iter().map(|server| Http::new(server.api, config.clone())).collect();
        Ok(Self { servers, current: 0, retry_until: None })
    }

    /// Repeats requests until then if no server answers or the cluster is busy.
    pub(super) fn retry_until(&mut self, end: Option<Instant>) {
        self.retry_until = end;
    }

    pub(super) async fn get(&mut self, path: &str) -> Result<Value, ApiError> {
        self.call(Method::GET, path, None).await
    }

    /// Creates an object. If it exists already, an earlier try has made it and the answer was lost.
    pub(super) async fn create(&mut self, path: &str, object: &Value) -> Result<Value, ApiError> {
        match self.call(Method::POST, path, Some(object)).await {
            Err(error) if error.is(409) => {
                let name = object["metadata"]["name"].as_str().unwrap_or_default();
                self.get(&format!("{path}/{name}")).await
            }
            answer => answer,
        }
    }

    pub(super) async fn merge(&mut self, path: &str, patch: &Value) -> Result<Value, ApiError> {
        self.call(Method::PATCH, path, Some(patch)).await
    }

    pub(super) async fn replace(&mut self, path: &str, object: &Value) -> Result<Value, ApiError> {
        self.call(Method::PUT, path, Some(object)).await
    }

    /// Does nothing if there is no such object.
    pub(super) async fn delete(&mut self, path: &str) -> Result<(), ApiError> {
        match self.call(Method::DELETE, path, None).await {
            Err(error) if !error.is(404) => Err(error),
            _gone => Ok(()),
        }
    }

    async fn call(&mut self, method: Method, path: &str, body: Option<&Value>) -> Result<Value, ApiError> {
        loop {
            match self.try_each(&method, path, body).await {
                Err(error)
                    if error.is_temporary() && self.retry_until.is_some_and(|end| Instant::now() < end) =>
                {
                    tracing::debug!(%error, "asked again");
                    tokio::time::sleep(PAUSE).await;
                }
                answer => return answer,
            }
        }
    }

    async fn try_each(
        &mut self,
        method: &Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, ApiError> {
        let kind = match *method {
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        let mut silent = None;
        for _server in 0..self.servers.len() {
            let bytes = body.map(|body| body.to_string().into_bytes()).unwrap_or_default();
            let server = &mut self.servers[self.current];
            match server.request(method.clone(), path, kind, bytes, LIMIT).await {
                Ok(answer) => {
                    let value: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
                    if answer.status < 300 {
                        return Ok(value);
                    }
                    let message = value["message"].as_str().map(ToString::to_string);
                    return Err(ApiError::Refused {
                        request: format!("{method} {path}"),
                        status: answer.status,
                        message: message.unwrap_or_else(|| format!("status {}", answer.status)),
                    });
                }
                Err(error) => silent = Some(error),
            }
            self.current = (self.current + 1) % self.servers.len();
        }
        Err(silent.map_or(ApiError::NoServers, ApiError::Silent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    async fn server() -> (Access, fake::Shared) {
        fake::start(json!({"items": []}), json!({}), |_| json!({})).await
    }

    #[tokio::test]
    async fn the_credential_of_k3s_yaml_opens_the_api() {
        let (access, _) = server().await;
        let mut api = Api::new(&access).unwrap();
        assert_eq!(api.get("/api/v1/nodes").await.unwrap(), json!({"items": []}));
        assert!(api.get("/x").await.unwrap_err().is(404));
        api.delete("/api/v1/namespaces/x").await.unwrap();
    }

    #[tokio::test]
    async fn a_server_whose_certificate_does_not_name_its_address_is_not_used() {
        let (mut access, _) = server().await;
        // The same server at another address: it listens on one address only, so this one forwards to it.
        let other = tokio::net::TcpListener::bind("127.0.0.2:0").await.unwrap();
        let to = access.servers[0].api;
        access.servers[0].api = other.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = other.accept().await.unwrap();
            let mut server = tokio::net::TcpStream::connect(to).await.unwrap();
            let _ended = tokio::io::copy_bidirectional(&mut stream, &mut server).await;
        });
        let error = Api::new(&access).unwrap().get("/readyz").await.unwrap_err();
        assert!(format!("{:#}", anyhow::Error::new(error)).contains("127.0.0.2"));
    }

    #[tokio::test]
    async fn the_next_server_is_asked_if_one_is_off() {
        let (mut access, _) = server().await;
        let off = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        access.servers.insert(0, Server { name: "off".into(), api: off });
        let mut api = Api::new(&access).unwrap();
        assert!(api.get("/api/v1/nodes").await.is_ok());
        access.servers.pop();
        let mut api = Api::new(&access).unwrap();
        assert!(matches!(api.get("/api/v1/nodes").await, Err(ApiError::Silent(_))));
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
