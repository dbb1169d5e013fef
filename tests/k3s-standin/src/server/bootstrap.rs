//! Prepares the CAs, the tokens and the settings that must be equal on all servers. They are made, found on the disk,
//! or fetched from another server.

use crate::base::http::{Ask, Client, basic};
use crate::base::paths::Paths;
use crate::base::pki::{Authority, Leaf, ca_hash, read, store};
use crate::base::settings::Settings;
use crate::base::tls::Trust;
use crate::base::{log, pki};
use anyhow::{Context, Result, ensure};
use hyper::Method;
use hyper::body::Bytes;
use k3s_model::ids::CaHash;
use k3s_model::texts;
use k3s_model::token::{BadToken, Token};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(10);

pub const KUBE_PROXY: Leaf<'_> = Leaf { name: "system:kube-proxy", group: None, sans: &[] };

/// CA stems under server/tls and the names in their certificates.
const CAS: [(&str, &str); 5] = [
    ("server-ca", "k3s-server-ca"),
    ("client-ca", "k3s-client-ca"),
    ("request-header-ca", "k3s-request-header-ca"),
    ("etcd/server-ca", "etcd-server-ca"),
    ("etcd/peer-ca", "etcd-peer-ca"),
];

/// The passwords without their K10 prefix.
#[derive(Clone)]
pub struct Secrets {
    pub server: String,
    pub agent: Option<String>,
    pub ca_pem: String,
}

/// All CAs of one server. Missing ones are made.
pub struct Authorities {
    pub server: Authority,
    pub client: Authority,
    request_header: Authority,
    etcd_server: Authority,
    etcd_peer: Authority,
}

impl Authorities {
    pub fn ensure(paths: &Paths) -> Result<Self> {
        let one = |index: usize| {
            let (stem, name) = CAS[index];
            Authority::ensure(&paths.tls().join(stem), name)
        };
        let service_key = paths.tls().join("service.key");
        if !service_key.exists() {
            let key = rcgen::KeyPair::generate()?;
            store(&service_key, 0o600, &key.serialize_pem())?;
        }
        Ok(Self {
            server: one(0)?,
            client: one(1)?,
            request_header: one(2)?,
            etcd_server: one(3)?,
            etcd_peer: one(4)?,
        })
    }

    /// Writes this server's own certificates. They are new at each start.
    pub fn write_leaves(&self, paths: &Paths, settings: &Settings, node: &str, ip: &str) -> Result<()> {
        let (tls, etcd) = (paths.tls(), paths.etcd_tls());
        let local = ["127.0.0.1", "::1", "localhost"].map(str::to_owned);
        let mut sans = local.to_vec();
        sans.extend(
            [ip, node, "kubernetes", "kubernetes.default", "kubernetes.default.svc", "10.43.0.1"]
                .map(str::to_owned),
        );
        sans.extend(settings.tls_san.iter().cloned());
        let mut etcd_sans = local.to_vec();
        etcd_sans.extend([ip.to_owned(), node.to_owned()]);
        let none: &[String] = &[];
        let leaf = |name, group, sans| Leaf { name, group, sans };
        self.server.write_leaf(&tls.join("serving-kube-apiserver"), &leaf("kube-apiserver", None, &sans))?;
        self.client
            .write_leaf(&tls.join("client-admin"), &leaf("system:admin", Some("system:masters"), none))?;
        self.etcd_server.write_leaf(&etcd.join("server-client"), &leaf("etcd-server", None, &etcd_sans))?;
        self.etcd_server.write_leaf(&etcd.join("client"), &leaf("etcd-client", None, none))?;
        self.etcd_peer.write_leaf(&etcd.join("peer-server-client"), &leaf("etcd-peer", None, &etcd_sans))
    }

    /// Writes the keys and certificates that only the programs of Kubernetes need.
    pub fn write_for_kubernetes(&self, paths: &Paths, node: &str, ip: &str) -> Result<()> {
        let (tls, agent, user) = (paths.tls(), paths.agent(), format!("system:node:{node}"));
        let client = |name, group| Leaf { name, group, sans: &[] };
        self.request_header.write_leaf(&tls.join("client-auth-proxy"), &client("system:auth-proxy", None))?;
        self.client.write_leaf(&agent.join("client-kubelet"), &client(&user, Some("system:nodes")))?;
        self.client.write_leaf(&agent.join("client-kube-proxy"), &KUBE_PROXY)?;
        let sans = [node, ip, "127.0.0.1"].map(str::to_owned);
        self.server
            .write_leaf(&agent.join("serving-kubelet"), &Leaf { name: node, group: None, sans: &sans })?;
        store(&agent.join("server-ca.crt"), 0o644, &self.server.pem)?;
        store(&agent.join("client-ca.crt"), 0o644, &self.client.pem)?;
        // The API server cannot take the public key out of an EC key in PKCS #8.
        let file = tls.join("service.key");
        let key = rcgen::KeyPair::from_pem(&read(&file)?)?;
        store(&tls.join("service.pub"), 0o644, &key.public_key_pem())
    }
}

/// The passwords, from the config or from the files of an earlier start. Without either a new one is made.
pub fn passwords(paths: &Paths, settings: &Settings) -> Result<(String, Option<String>), BadToken> {
    let kept = |file: &str| std::fs::read_to_string(paths.server().join(file)).ok();
    let server = match settings.token.clone().or_else(|| kept("token")) {
        Some(text) => Token::parse(&text)?.password,
        None => crate::api::objects::uuid().replace('-', ""),
    };
    let agent = settings.agent_token.as_deref().map(Token::parse).transpose()?.map(|t| t.password);
    Ok((server, agent))
}

/// Writes server/token, server/agent-token and server/node-token in the full K10 form. Without an agent token in the
/// config, its file is a link to the server's.
pub fn write_tokens(paths: &Paths, secrets: &Secrets) -> std::io::Result<()> {
    let hash = CaHash(ca_hash(secrets.ca_pem.as_bytes())).hex();
    let dir = paths.server();
    let file = |name: &str| dir.join(name);
    let full = |user: &str, password: &str| format!("K10{hash}::{user}:{password}\n");
    crate::base::paths::write(&file("token"), 0o600, full("server", &secrets.server).as_bytes())?;
    relink(&file("node-token"))?;
    match &secrets.agent {
        Some(agent) => crate::base::paths::write(&file("agent-token"), 0o600, full("node", agent).as_bytes()),
        None => relink(&file("agent-token")),
    }
}

fn relink(link: &Path) -> std::io::Result<()> {
    match std::fs::remove_file(link) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(e),
        Ok(()) | Err(_) => {}
    }
    symlink("token", link)
}

/// What a joining server gets: the CA files, and the settings that must be equal.
pub fn bundle(paths: &Paths, settings: &Settings) -> Result<Value> {
    let mut files = Map::new();
    for name in files_of_a_cluster() {
        files.insert(name.clone(), json!(read(&paths.tls().join(&name))?));
    }
    Ok(json!({"files": files, "critical": settings.critical}))
}

fn files_of_a_cluster() -> Vec<String> {
    let pairs = CAS.iter().flat_map(|(stem, _)| [format!("{stem}.crt"), format!("{stem}.key")]);
    pairs.chain(["service.key".to_owned()]).collect()
}

/// Fetches the CA of the server at `url`, and compares its hash with the token's. A token without a hash only causes a
/// warning.
pub async fn trusted_ca(url: &str, token: &Token) -> Result<String> {
    let reply = Client::of_url(url, &Trust::Anybody, None)?.get("/cacerts", LIMIT).await;
    let reply = reply.with_context(|| format!("failed to get CA certs: Get \"{url}/cacerts\""))?;
    let found = CaHash(ca_hash(&reply.body));
    match token.ca {
        Some(pinned) => ensure!(
            pinned == found,
            "token CA hash does not match the Cluster CA certificate hash: {} != {}",
            pinned.hex(),
            found.hex()
        ),
        None => log::warn(texts::NO_CA_HASH),
    }
    Ok(reply.text())
}

/// Fetches a cluster's files with the server token, and writes them. This happens before the server has joined.
pub async fn fetch(url: &str, token: &Token, paths: &Paths, settings: &Settings) -> Result<String> {
    // k3s prints the same text for an unreachable server and for another CA hash.
    let ca = trusted_ca(url, token).await.context(texts::TOKEN_NOT_VALIDATED)?;
    let client = Client::of_url(url, &Trust::Ca(&ca), None)?;
    let credentials = basic("server", &token.password);
    let ask = Ask {
        method: Method::GET,
        path: "/v1-k3s/server-bootstrap",
        headers: &[("authorization", &credentials)],
        body: Bytes::new(),
    };
    let request = format!("Get \"{url}{}\"", ask.path);
    let reply = client.send(&ask, LIMIT).await.context(request.clone())?;
    ensure!(reply.status == 200, "{request}: {}: {}", reply.status, reply.message());
    let bundle = reply.json();
    let theirs: BTreeMap<String, String> =
        serde_json::from_value(bundle["critical"].clone()).unwrap_or_default();
    check_critical(&theirs, &settings.critical)?;
    unpack(&bundle, paths)?;
    Ok(ca)
}

/// Writes a bundle's files to server/tls.
pub fn unpack(bundle: &Value, paths: &Paths) -> Result<()> {
    for name in files_of_a_cluster() {
        let text =
            bundle["files"][&name].as_str().with_context(|| format!("no {name} in the bootstrap data"))?;
        let mode = if name.ends_with(".key") { 0o600 } else { 0o644 };
        store(&paths.tls().join(&name), mode, text)?;
    }
    Ok(())
}

/// The datastore's key for the bundle has a hash of the token's password, so that nobody can use a snapshot without the
/// token. The real k3s also encrypts the bundle with the password, but here it is plain.
pub fn datastore_key(password: &str) -> String {
    format!("/bootstrap/{}", &pki::sha256_hex(password.as_bytes())[..12])
}

fn check_critical(theirs: &BTreeMap<String, String>, ours: &BTreeMap<String, String>) -> Result<()> {
    let differing: Vec<&String> = theirs.keys().filter(|key| theirs.get(*key) != ours.get(*key)).collect();
    for key in &differing {
        log::warn(&format!("critical configuration mismatched: {key}"));
    }
    ensure!(differing.is_empty(), "failed to validate server configuration: {}", texts::CRITICAL_MISMATCH);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_shared_settings_are_refused_with_the_recorded_text() {
        let theirs = BTreeMap::from([("secrets-encryption".to_owned(), "true".to_owned())]);
        let ours = BTreeMap::from([("secrets-encryption".to_owned(), "false".to_owned())]);
        let why = check_critical(&theirs, &ours).unwrap_err();
        let recorded = include_str!("../../fixtures/logs/texts.txt");
        assert!(recorded.contains(&format!("failed to bootstrap cluster data: {why}")));
        assert!(check_critical(&theirs, &theirs).is_ok());
    }

    #[test]
    fn without_an_agent_token_the_agent_s_file_is_a_link() {
        let root = tempfile::tempdir().unwrap();
        let paths = Paths::new(root.path(), None);
        let mut secrets = Secrets { server: "s".into(), agent: None, ca_pem: "x".into() };
        write_tokens(&paths, &secrets).unwrap();
        let agent = paths.server().join("agent-token");
        assert!(agent.is_symlink());
        secrets.agent = Some("a".into());
        write_tokens(&paths, &secrets).unwrap();
        assert!(!agent.is_symlink() && std::fs::read_to_string(agent).unwrap().ends_with("::node:a\n"));
    }
}
