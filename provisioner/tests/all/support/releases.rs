//! Simulates GitHub for `muster fetch`: HTTPS behind a proxy, redirects to another host,
//! ranges, and errors on request.

use super::read_head;
use muster_protocol::ids::Digest;
use rig::images::noise;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

const ASSETS: &str = "release-assets.githubusercontent.com";
const HOSTS: &[&str] = &["github.com", "api.github.com", ASSETS, "mirror.test", "update.k3s.io"];
pub(crate) const K3S: &str = "k3s-io/k3s/releases/download/v1.36.3%2Bk3s1";
pub(crate) const KATA: &str = "kata-containers/kata-containers/releases/download/4.1.0";
pub(crate) const KATA_DATA: &str = "repos/kata-containers/kata-containers/releases/tags/4.1.0";

/// What is published, and which errors happen.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) files: BTreeMap<String, Vec<u8>>,
    /// Connections end after this many bytes of these files, once for each entry.
    pub(crate) cuts: Vec<(String, usize)>,
    /// The pause between two pieces of 16 KiB.
    pub(crate) pause: Duration,
    /// `host path from-byte`, for every file that was sent.
    pub(crate) sent: Vec<String>,
    /// The number of `CONNECT` requests.
    pub(crate) proxied: usize,
    pub(crate) is_rate_limited: bool,
}

pub(crate) struct GitHub {
    pub(crate) state: Arc<Mutex<State>>,
    pub(crate) proxy: String,
    pub(crate) certificate: String,
}

impl GitHub {
    /// Serves both architectures of k3s and Kata, with the sums and the release data.
    pub(crate) fn start() -> Self {
        let names: Vec<String> = HOSTS.iter().map(ToString::to_string).collect();
        let made = rcgen::generate_simple_self_signed(names).unwrap();
        let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
        let chain = vec![CertificateDer::from(made.cert.der().to_vec())];
        let ring = Arc::new(rustls::crypto::ring::default_provider());
        let tls = rustls::ServerConfig::builder_with_provider(ring).with_safe_default_protocol_versions();
        let tls = Arc::new(tls.unwrap().with_no_client_auth().with_single_cert(chain, key).unwrap());

        let state = Arc::new(Mutex::new(State { files: published(), ..State::default() }));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = format!("http://{}", listener.local_addr().unwrap());
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let (state, tls) = (Arc::clone(&shared), Arc::clone(&tls));
                // Some tests kill or disconnect the client. The error that this causes here does not matter.
                thread::spawn(move || drop(connection(stream, &state, tls)));
            }
        });
        Self { state, proxy, certificate: made.cert.pem() }
    }

    pub(crate) fn set(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock().unwrap());
    }

    pub(crate) fn sent(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().unwrap().sent)
    }
}

fn published() -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    let mut assets = Vec::new();
    for (seed, arch, program) in [(1, "amd64", "k3s"), (2, "arm64", "k3s-arm64")] {
        let images = format!("k3s-airgap-images-{arch}.tar.zst");
        let mut sums = String::new();
        for (name, bytes) in [(program, noise(300_000, seed)), (&images, noise(700_000, seed + 10))] {
            sums += &format!("{}  {name}\n", Digest::of(&bytes));
            files.insert(format!("{K3S}/{name}"), bytes);
        }
        files.insert(format!("{K3S}/sha256sum-{arch}.txt"), sums.into_bytes());
        let (name, bytes) = (format!("kata-static-4.1.0-{arch}.tar.zst"), noise(900_000, seed + 20));
        assets.push(format!(r#"{{"name": "{name}", "digest": "sha256:{}"}}"#, Digest::of(&bytes)));
        files.insert(format!("{KATA}/{name}"), bytes);
    }
    files.insert(KATA_DATA.into(), format!(r#"{{"assets": [{}]}}"#, assets.join(",")).into_bytes());
    files
}

/// Answers `CONNECT` like a proxy, and then like the host that it names.
fn connection(mut stream: TcpStream, state: &Mutex<State>, tls: Arc<rustls::ServerConfig>) -> io::Result<()> {
    let head = read_head(&mut stream)?;
    let host = head.strip_prefix("CONNECT ").and_then(|rest| rest.split(':').next()).unwrap_or_default();
    assert!(HOSTS.contains(&host), "asked for {head}");
    state.lock().unwrap().proxied += 1;
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    let session = rustls::ServerConnection::new(tls).map_err(io::Error::other)?;
    let mut stream = BufReader::new(rustls::StreamOwned::new(session, stream));
    loop {
        let (mut path, mut from) = (String::new(), 0);
        let mut line = String::new();
        while stream.read_line(&mut line)? > 2 {
            if let Some(rest) = line.strip_prefix("GET /") {
                path = rest.split(' ').next().unwrap_or_default().into();
            }
            if let Some(range) = line.to_ascii_lowercase().strip_prefix("range: bytes=") {
                from = range.trim().trim_end_matches('-').parse().unwrap();
            }
            line.clear();
        }
        if path.is_empty() {
            return Ok(());
        }
        answer(stream.get_mut(), state, host, &path, from)?;
    }
}

#[expect(clippy::disallowed_methods, reason = "a slow connection")]
fn answer(to: &mut impl Write, state: &Mutex<State>, host: &str, path: &str, from: usize) -> io::Result<()> {
    // Release files are on another host, with an address that is valid for a limited time.
    let path = path.strip_suffix("?sig=abc").unwrap_or(path);
    let (content, cut, pause) = {
        let mut state = state.lock().unwrap();
        if state.is_rate_limited {
            return to.write_all(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n");
        }
        let Some(content) = state.files.get(path).cloned() else {
            return to.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n");
        };
        if host == "github.com" {
            let head = format!(
                "HTTP/1.1 302 Found\r\nLocation: https://{ASSETS}/{path}?sig=abc\r\nContent-Length: 0\r\n\r\n"
            );
            return to.write_all(head.as_bytes());
        }
        state.sent.push(format!("{host} {} {from}", path.rsplit('/').next().unwrap_or_default()));
        let cut = state.cuts.iter().position(|(of, _)| *of == path).map(|at| state.cuts.remove(at).1);
        (content, cut, state.pause)
    };
    let total = content.len();
    let rest = content.get(from..).unwrap_or_default();
    let head = if from == 0 {
        format!("HTTP/1.1 200 OK\r\nContent-Length: {total}\r\n\r\n")
    } else if rest.is_empty() {
        return to.write_all(b"HTTP/1.1 416 Range Not Satisfiable\r\nContent-Length: 0\r\n\r\n");
    } else {
        let (last, length) = (total - 1, rest.len());
        format!(
            "HTTP/1.1 206 Partial Content\r\nContent-Range: bytes {from}-{last}/{total}\r\nContent-Length: {length}\r\n\r\n"
        )
    };
    to.write_all(head.as_bytes())?;
    for piece in rest[..cut.unwrap_or(rest.len())].chunks(16 << 10) {
        to.write_all(piece)?;
        thread::sleep(pause);
    }
    to.flush()?;
    if cut.is_some() { Err(io::Error::other("cut")) } else { Ok(()) }
}
