//! An API server for tests: TLS with a client certificate, namespaces, and pods that behave as a function says.

use super::{Access, Admin};
use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rcgen::{KeyPair, generate_simple_self_signed};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio_rustls::TlsAcceptor;

#[derive(Default)]
pub(crate) struct Objects {
    pub(crate) nodes: Vec<Value>,
    /// Returns the status of a new pod. Without it, pods never start.
    pub(crate) kubelet: Option<fn(&Value) -> Value>,
    pub(crate) namespaces: BTreeMap<String, Value>,
    pub(crate) pods: Vec<Value>,
    pub(crate) events: Vec<Value>,
    /// Whether Kata has no RuntimeClass yet.
    pub(crate) lacks_runtime_class: bool,
    /// The methods of all requests.
    pub(crate) asked: Vec<hyper::Method>,
    /// So many requests are first answered with status 503.
    pub(crate) busy: usize,
    /// The next request for `/readyz` gets no answer.
    pub(crate) check_hangs_once: bool,
    /// The delay before anything is made.
    pub(crate) slow: Duration,
    /// Whether the API of the metrics server is off.
    pub(crate) metrics_are_off: bool,
}

#[derive(Clone, Default)]
pub(crate) struct Fake(Arc<Mutex<Objects>>);

impl Fake {
    pub(crate) fn get(&self) -> MutexGuard<'_, Objects> {
        self.0.lock().unwrap()
    }

    /// Listens at this address, with a certificate for 127.0.0.1.
    pub(crate) fn serve(&self, address: &str) -> Access {
        let [server, admin] =
            ["127.0.0.1", "admin"].map(|name| generate_simple_self_signed([name.into()]).unwrap());
        let mut roots = RootCertStore::empty();
        roots.add(admin.cert.der().clone()).unwrap();
        let verifier = WebPkiClientVerifier::builder(roots.into()).build().unwrap();
        let config = ServerConfig::builder().with_client_cert_verifier(verifier);
        let config = config.with_single_cert(vec![server.cert.der().clone()], server.signing_key.into());
        let listener = TcpListener::bind((address, 0)).unwrap();
        let at = listener.local_addr().unwrap();
        listener.set_nonblocking(true).unwrap();
        tokio::spawn(self.clone().accept(listener.try_into().unwrap(), Arc::new(config.unwrap()).into()));
        let files = [server.cert.pem(), admin.cert.pem() + &server.cert.pem(), sec1(&admin.signing_key)];
        let [ca, chain, key] = files.map(|pem| BASE64_STANDARD.encode(pem));
        // In the form that k3s writes.
        let admin = Admin::read(&format!(
            "apiVersion: v1\nclusters:\n- cluster:\n    certificate-authority-data: {ca}\n    server: https://{at}\n  name: default\ncontexts:\n- context:\n    cluster: default\n    user: default\n  name: default\ncurrent-context: default\nkind: Config\nusers:\n- name: default\n  user:\n    client-certificate-data: {chain}\n    client-key-data: {key}\n"
        ));
        Access { cluster: "lab".into(), servers: vec![("one".into(), at)], vip: None, admin: admin.unwrap() }
    }

    async fn accept(self, listener: tokio::net::TcpListener, acceptor: TlsAcceptor) {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(stream).await else { continue };
            let fake = self.clone();
            // In a task of its own, a request is carried out even if the client has gone.
            let service = service_fn(move |request| tokio::spawn(fake.clone().handle(request)));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    async fn handle(self, request: Request<Incoming>) -> Response<String> {
        let (head, body) = request.into_parts();
        let body = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap_or_default();
        self.get().asked.push(head.method.clone());
        if head.method == "POST" {
            let slow = self.get().slow;
            tokio::time::sleep(slow).await;
        }
        if head.uri.path() == "/readyz" && std::mem::take(&mut self.get().check_hangs_once) {
            std::future::pending::<()>().await;
        }
        let path: Vec<&str> = head.uri.path().split('/').skip(1).collect();
        let answer = self.get().answer(head.method.as_str(), &path, body);
        let (status, body) = answer.map_or_else(|status| (status, json!({})), |body| (200, body));
        Response::builder().status(status).body(body.to_string()).unwrap()
    }
}

/// A server at whose address nothing listens.
pub(crate) fn off() -> (String, SocketAddr) {
    // The port stays bound, so that no other test can get it.
    let socket = Box::leak(Box::new(tokio::net::TcpSocket::new_v4().unwrap()));
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    ("off".into(), socket.local_addr().unwrap())
}

/// k3s writes its keys in this older format (RFC 5915). The newer one, PKCS #8, ends with the same
/// bytes, but without the curve.
fn sec1(key: &KeyPair) -> String {
    const P256: [u8; 12] = [0xa0, 10, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
    let der = key.serialize_der();
    let (secret, public) = der[der.len() - 107..].split_at(37);
    let key = BASE64_STANDARD.encode([&[0x30, 107 + 12], secret, &P256, public].concat());
    format!("-----BEGIN EC PRIVATE KEY-----\n{key}\n-----END EC PRIVATE KEY-----\n")
}

impl Objects {
    /// The error is the HTTP status.
    fn answer(&mut self, method: &str, path: &[&str], body: Value) -> Result<Value, u16> {
        if self.busy > 0 {
            self.busy -= 1;
            return Err(503);
        }
        Ok(match (method, path) {
            ("GET", ["readyz"]) => "ok".into(),
            ("GET", ["api", "v1", "nodes"]) => json!({"items": self.nodes}),
            ("GET", [.., "runtimeclasses"]) if self.lacks_runtime_class => json!({"items": []}),
            ("GET", [.., "runtimeclasses"]) => {
                json!({"items": [{"metadata": {"name": "kata"}, "handler": "kata-qemu"}]})
            }
            ("GET", ["api", "v1", "namespaces"]) => {
                json!({"items": Vec::from_iter(self.namespaces.values())})
            }
            ("POST", ["api", "v1", "namespaces"]) => {
                self.namespaces.insert(body["metadata"]["name"].as_str().unwrap().into(), body.clone());
                body
            }
            (_, ["api", "v1", "namespaces", name, rest @ ..]) => self.inside(method, name, rest, body)?,
            _ => return Err(404),
        })
    }

    fn inside(&mut self, method: &str, name: &str, rest: &[&str], mut body: Value) -> Result<Value, u16> {
        let namespace = self.namespaces.get_mut(name).ok_or(404_u16)?;
        match (method, rest) {
            ("GET", []) => body = namespace.clone(),
            ("GET", ["serviceaccounts", "default"]) => {}
            ("GET", ["events"]) => body = json!({"items": self.events}),
            ("GET", ["pods"]) => body = json!({"items": self.pods}),
            ("PATCH", []) => touch(namespace),
            ("DELETE", []) if self.metrics_are_off => hold(namespace),
            ("DELETE", []) => drop(self.namespaces.remove(name)),
            ("PUT", ["finalize"]) => {
                assert!(!body["metadata"]["deletionTimestamp"].is_null());
                assert_eq!(body["spec"]["finalizers"], json!([]));
                self.namespaces.remove(name);
            }
            ("POST", ["services"]) => body["spec"]["clusterIP"] = "10.43.0.77".into(),
            ("POST", ["pods"]) => {
                body["status"] = self.kubelet.map(|kubelet| kubelet(&body)).unwrap_or_default();
                self.pods.push(body.clone());
            }
            _ => return Err(405),
        }
        Ok(body)
    }
}

pub(crate) fn touch(namespace: &mut Value) {
    let version = namespace["metadata"]["resourceVersion"].as_str().map_or(0, |text| text.parse().unwrap());
    namespace["metadata"]["resourceVersion"] = (version + 1_u64).to_string().into();
}

/// Makes a namespace that is empty, but that Kubernetes does not delete because an API does not answer.
fn hold(namespace: &mut Value) {
    let conditions = [
        ("NamespaceDeletionDiscoveryFailure", "True"),
        ("NamespaceDeletionGroupVersionParsingFailure", "False"),
        ("NamespaceDeletionContentFailure", "False"),
        ("NamespaceContentRemaining", "False"),
        ("NamespaceFinalizersRemaining", "False"),
    ];
    namespace["metadata"]["deletionTimestamp"] = "2026-11-24T03:45:31Z".into();
    namespace["spec"] = json!({"finalizers": ["kubernetes"]});
    let conditions = conditions.map(|(name, status)| json!({"type": name, "status": status}));
    namespace["status"] = json!({"phase": "Terminating", "conditions": conditions});
}
