//! Checks `[image_pulls]`.

use super::reader::Reader;
use super::wire;
use muster_protocol::image_pulls::{ImagePulls, is_proxy_exception, parse_proxy};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use toml::Spanned;

/// Every manifest carries the certificates.
const MAX_CA_BYTES: usize = 32 << 10;

pub(super) fn read_image_pulls(reader: &mut Reader<'_>, written: &wire::ImagePulls) -> ImagePulls {
    let wire::ImagePulls { proxy, no_proxy, ca } = written;
    match proxy {
        Some(url) if url.get_ref().contains('@') => reader.fault(
            url,
            "the proxy URL contains a user name or password, and anyone on the LAN can read it",
            "remove them, and let the proxy accept the nodes by their addresses",
        ),
        Some(url) if parse_proxy(url.get_ref()).is_none() => reader.fault(
            url,
            format!("`{}` is not a valid proxy URL", url.get_ref()),
            "write it as http://HOST:PORT, https://HOST:PORT or socks5://HOST:PORT",
        ),
        Some(_) | None => {}
    }
    for entry in no_proxy.iter().filter(|entry| !is_proxy_exception(entry.get_ref())) {
        reader.fault(
            entry,
            format!("`{}` is not a host, domain or network", entry.get_ref()),
            "write one in each string: [\"registry.lan\", \".example.com\", \"192.168.0.0/16\"]",
        );
    }
    ImagePulls {
        proxy: proxy.as_ref().map(|url| url.get_ref().clone()),
        no_proxy: no_proxy.iter().map(|entry| entry.get_ref().clone()).collect(),
        ca: ca.as_ref().map(|text| read_certificates(reader, text)),
    }
}

/// containerd silently skips a certificate that is damaged or indented. So this refuses the first and fixes the second.
fn read_certificates(reader: &mut Reader<'_>, written: &Spanned<String>) -> String {
    let lines = written.get_ref().lines().map(str::trim).filter(|line| !line.is_empty());
    let text: String = lines.flat_map(|line| [line, "\n"]).collect();
    let certificates = CertificateDer::pem_slice_iter(text.as_bytes()).map_while(Result::ok);
    let (valid, _) = RootCertStore::empty().add_parsable_certificates(certificates);
    if text.contains("PRIVATE KEY") {
        let what = "`ca` contains a private key, and anyone on the LAN can read it";
        reader.fault(written, what, "keep only the certificates");
    } else if text.len() > MAX_CA_BYTES {
        let what = format!("`ca` exceeds {} KiB", MAX_CA_BYTES >> 10);
        reader.fault(written, what, "keep only your own CAs; nodes already trust the public ones");
    } else if valid == 0 || valid != text.matches("-----BEGIN").count() {
        let hint = "paste the output of `openssl x509 -in FILE` between two lines of \"\"\"";
        reader.fault(written, "`ca` must consist of complete PEM certificates", hint);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(keys: &str) -> Result<ImagePulls, String> {
        let text =
            format!("{}\n[image_pulls]\n{keys}\n", include_str!("../../tests/fixtures/config/sound.toml"));
        crate::config::parse("t", &text).map(|config| config.image_pulls).map_err(|faults| faults.to_string())
    }

    fn certificate() -> String {
        rcgen::generate_simple_self_signed(["ca.lan".to_owned()]).unwrap().cert.pem()
    }

    #[test]
    fn indented_certificates_from_windows_become_plain_pem() {
        let two = certificate() + &certificate();
        assert_eq!(read(&format!("ca = '''\r\n  {}'''", two.replace('\n', "\r\n  "))).unwrap().ca, Some(two));
    }

    #[test]
    fn mistakes_are_refused_without_showing_a_secret() {
        read(
            "proxy = 'http://proxy:3128/'\nno_proxy = ['a.lan:5000', '.b', '*.c', '10.0.0.0/8', '10.1.1.1']",
        )
        .unwrap();
        let pem = certificate();
        for (keys, expected) in [
            ("proxy = 'http://me:hunter2@proxy:3128'", "user name or password"),
            ("proxy = 'me:hunter2@proxy'", "user name or password"),
            ("https_proxy = 'http://me:hunter2@proxy'", "unknown key"),
            ("proxy = 'proxy:3128'", "not a valid proxy URL"),
            ("proxy = 'http://wpad/proxy.pac'", "not a valid proxy URL"),
            ("proxy = \"http://proxy\\nK3S_URL=x\"", "not a valid proxy URL"),
            ("no_proxy = ['a.lan,b.lan']", "not a host"),
            ("no_proxy = ['192.168.*']", "not a host"),
            ("ca = '/etc/ssl/ca.pem'", "complete PEM"),
            (&format!("ca = '''{pem}{}'''", &pem[..200]), "complete PEM"),
            ("ca = \"-----BEGIN PRIVATE KEY-----\\nhunter2\"", "private key"),
        ] {
            let message = read(keys).unwrap_err();
            assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
        }
    }
}
