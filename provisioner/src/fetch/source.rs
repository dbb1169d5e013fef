//! Reads release files from GitHub, from a mirror with the same paths, or from a directory.

use super::plan::Location;
use super::web::Web;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use ureq::http::{StatusCode, header};
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

#[derive(Debug)]
pub enum Source {
    Web { web: Web, mirror: Option<String> },
    Folder(PathBuf),
}

pub struct Opened {
    /// The first byte. 0 if the source cannot begin later.
    pub start: u64,
    /// The size of the whole file, if the source names it.
    pub total: Option<u64>,
    pub reader: Box<dyn Read>,
}

#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("`{url}` does not exist\nhint: check the version in cluster.toml")]
    Missing { url: String },
    #[error("`{url}` was refused with HTTP status {status}{}", hint(*status))]
    Status { url: String, status: u16 },
    #[error("`{url}` was sent from byte {sent}, but byte {asked} was requested")]
    Range { url: String, asked: u64, sent: u64 },
    #[error(
        "cannot download `{url}`\nhint: without direct internet access, use a proxy (HTTPS_PROXY), a mirror (--mirror URL) or a directory (--from DIR)"
    )]
    Web { url: String, source: Box<ureq::Error> },
    #[error("the download of `{url}` was interrupted")]
    Broke { url: String, source: io::Error },
    #[error(
        "`{}` has no file `{name}`\nhint: `muster fetch --list` prints where each file can be downloaded",
        folder.display()
    )]
    NotInFolder { folder: PathBuf, name: String },
    #[error(
        "`{}` has no file `{name}` with the digest of Kata's archive\nhint: set the digest in cluster.toml as [kata] sha256",
        folder.display()
    )]
    NoReleaseData { folder: PathBuf, name: String },
    #[error("cannot read `{}`", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error(
        "no root certificates were found\nhint: install the package `ca-certificates`, or name a file with SSL_CERT_FILE"
    )]
    NoRoots,
    #[error(
        "`{url}` is not a valid mirror URL\nhint: write https://HOST/PATH; for a directory use --from DIR"
    )]
    NotAMirror { url: String },
}

fn hint(status: u16) -> &'static str {
    match status {
        403 | 429 => {
            "\nhint: GitHub rate-limits anonymous requests; wait, or set the digest in cluster.toml as [kata] sha256"
        }
        _ => "",
    }
}

impl SourceError {
    /// Whether another try may succeed.
    pub fn is_transient(&self) -> bool {
        let broke = |error: &io::Error| {
            // A wrong certificate is `InvalidData`.
            !matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::InvalidData)
        };
        match self {
            Self::Status { status, .. } => *status >= 500,
            Self::Web { source, .. } => match source.as_ref() {
                ureq::Error::Io(error) => broke(error),
                ureq::Error::Timeout(_) | ureq::Error::Protocol(_) => true,
                _ => false,
            },
            Self::Broke { source, .. } => broke(source),
            Self::Missing { .. }
            | Self::Range { .. }
            | Self::NotInFolder { .. }
            | Self::NoReleaseData { .. }
            | Self::Read { .. }
            | Self::NoRoots
            | Self::NotAMirror { .. } => false,
        }
    }
}

/// How long a server may send nothing.
const PATIENCE: Duration = Duration::from_secs(30);

impl Source {
    /// GitHub or its mirror, through the proxy that `HTTPS_PROXY` and `NO_PROXY` name.
    pub fn web(mirror: Option<String>) -> Result<Self, SourceError> {
        let scheme = |url: &str| url.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        let plain = match mirror.as_deref().map(|url| (url, scheme(url))) {
            None => false,
            Some((_, Some(scheme))) if scheme == "http" || scheme == "https" => scheme == "http",
            Some((url, _)) => return Err(SourceError::NotAMirror { url: without_login(url) }),
        };
        Ok(Self::Web { web: build_web_client(plain)?, mirror })
    }

    /// Whether somebody on the way can change the files and the sums that they are checked with.
    pub fn is_open_to_changes(&self) -> bool {
        matches!(self, Self::Web { mirror: Some(url), .. } if !url.to_ascii_lowercase().starts_with("https://"))
    }

    pub fn name_of(&self, location: &Location) -> String {
        match self {
            Self::Web { mirror, .. } => without_login(&location.url(mirror.as_deref())),
            Self::Folder(folder) => {
                found(folder, location).unwrap_or_else(|| folder.join(location.name())).display().to_string()
            }
        }
    }

    /// Opens the file at this byte, or at an earlier one.
    pub fn open(&self, location: &Location, from: u64) -> Result<Opened, SourceError> {
        match self {
            Self::Web { web, mirror } => get(web, &location.url(mirror.as_deref()), from),
            Self::Folder(folder) => {
                let path = found(folder, location).ok_or_else(|| {
                    let (folder, name) = (folder.clone(), location.name().into());
                    if location.is_release_data() {
                        SourceError::NoReleaseData { folder, name }
                    } else {
                        SourceError::NotInFolder { folder, name }
                    }
                })?;
                let read = |source| SourceError::Read { path: path.clone(), source };
                let mut file = File::open(&path).map_err(read)?;
                let total = file.metadata().map_err(read)?.len();
                // If it is shorter than what we have, it is another file.
                let start = file.seek(SeekFrom::Start(if from > total { 0 } else { from })).map_err(read)?;
                Ok(Opened { start, total: Some(total), reader: Box::new(file) })
            }
        }
    }

    pub fn read(&self, location: &Location) -> Result<Vec<u8>, SourceError> {
        const MOST: u64 = 16 << 20;
        let mut bytes = Vec::new();
        let content = self.open(location, 0)?;
        let broke = |source| SourceError::Broke { url: self.name_of(location), source };
        content.reader.take(MOST).read_to_end(&mut bytes).map_err(broke)?;
        Ok(bytes)
    }
}

/// A client with the system's root certificates. `plain` allows HTTP without TLS.
pub(crate) fn build_web_client(plain: bool) -> Result<Web, SourceError> {
    let ring = Arc::new(rustls::crypto::ring::default_provider());
    let roots = match root_certificates() {
        // Only a redirect to https would need them.
        Err(SourceError::NoRoots) if plain => RootCerts::Specific(Arc::default()),
        roots => roots?,
    };
    let tls = TlsConfig::builder().root_certs(roots).unversioned_rustls_crypto_provider(ring).build();
    let web = Web::new(|proxy| {
        ureq::Agent::config_builder()
            .tls_config(tls.clone())
            .https_only(!plain)
            .proxy(proxy)
            .max_redirects(0)
            .http_status_as_error(false)
            .user_agent(concat!("muster/", env!("CARGO_PKG_VERSION")))
            .timeout_resolve(Some(PATIENCE))
            .timeout_connect(Some(PATIENCE))
            // Both times are counted from the last byte, because a slow download may take hours.
            .timeout_per_read(Some(PATIENCE))
            .timeout_per_write(Some(PATIENCE))
            .build()
            .new_agent()
    });
    Ok(web)
}

/// The directory has the layout of a mirror, or all files are beside each other.
fn found(folder: &Path, location: &Location) -> Option<PathBuf> {
    [location.path(), location.name()].map(|name| folder.join(name)).into_iter().find(|path| path.is_file())
}

/// A URL for messages. It may be invalid, for example because its password has a `/`.
fn without_login(url: &str) -> String {
    let Some((before, rest)) = url.rsplit_once('@') else { return url.into() };
    before.split_once("://").map_or(rest.into(), |(scheme, _)| format!("{scheme}://{rest}"))
}

fn get(web: &Web, full_url: &str, from: u64) -> Result<Opened, SourceError> {
    let url = without_login(full_url);
    let response = match web.get(full_url, from) {
        Ok(response) => response,
        Err(source) => return Err(SourceError::Web { url, source: Box::new(source) }),
    };
    let (start, total) = match response.status() {
        StatusCode::OK => (0, response.body().content_length()),
        StatusCode::PARTIAL_CONTENT => {
            let range = response.headers().get(header::CONTENT_RANGE).and_then(|range| range.to_str().ok());
            match range.and_then(content_range) {
                Some((start, total)) if start == from => (start, total),
                range => {
                    return Err(SourceError::Range {
                        url,
                        asked: from,
                        sent: range.map_or(0, |range| range.0),
                    });
                }
            }
        }
        // There are no more bytes: the file is complete, or it is another one.
        StatusCode::RANGE_NOT_SATISFIABLE => {
            return Ok(Opened { start: from, total: Some(from), reader: Box::new(io::empty()) });
        }
        StatusCode::NOT_FOUND => return Err(SourceError::Missing { url }),
        status => return Err(SourceError::Status { url, status: status.as_u16() }),
    };
    Ok(Opened { start, total, reader: Box::new(response.into_body().into_reader()) })
}

/// Reads `bytes 100-199/200`. The total may be `*`, which means unknown.
fn content_range(text: &str) -> Option<(u64, Option<u64>)> {
    let (range, total) = text.strip_prefix("bytes ")?.split_once('/')?;
    Some((range.split_once('-')?.0.parse().ok()?, total.parse().ok()))
}

/// The system's certificates, in the places where OpenSSL and curl look.
fn root_certificates() -> Result<RootCerts, SourceError> {
    const PLACES: &[&str] = &[
        "/etc/ssl/certs/ca-certificates.crt", // Debian, Ubuntu, Alpine, Arch
        "/etc/pki/tls/certs/ca-bundle.crt",   // Fedora, RHEL
        "/etc/ssl/ca-bundle.pem",             // openSUSE
    ];
    let named = std::env::var_os("SSL_CERT_FILE").filter(|name| !name.is_empty()).map(PathBuf::from);
    let path = named.or_else(|| PLACES.iter().map(PathBuf::from).find(|path| path.is_file()));
    let path = path.ok_or(SourceError::NoRoots)?;
    let pem = std::fs::read(&path).map_err(|source| SourceError::Read { path, source })?;
    let certificates: Vec<_> = parse_pem(&pem)
        .filter_map(|item| match item {
            Ok(PemItem::Certificate(certificate)) => Some(certificate),
            _ => None,
        })
        .collect();
    if certificates.is_empty() {
        return Err(SourceError::NoRoots);
    }
    Ok(certificates.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_content_range_is_read() {
        assert_eq!(content_range("bytes 100-199/200"), Some((100, Some(200))));
        assert_eq!(content_range("bytes 100-199/*"), Some((100, None)));
        for bad in ["", "bytes */200", "bytes 1", "lines 1-2/3", "bytes -1-2/3"] {
            assert_eq!(content_range(bad), None, "{bad}");
        }
    }
}
