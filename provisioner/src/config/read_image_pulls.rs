//! Checks `[image_pulls]`.

use super::checked::{MachineConfig, Os};
use super::read_network::no_host;
use super::reader::Reader;
use super::wire;
use base64::prelude::{BASE64_STANDARD, Engine};
use muster_protocol::ids::Digest;
use muster_protocol::image_pulls::{ImagePulls, is_proxy_exception, parse_proxy};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::net::Ipv4Addr;
use toml::Spanned;

/// Every manifest carries the certificates.
const MAX_CA_BYTES: usize = 32 << 10;
/// The list becomes one variable in k3s's environment, and Linux starts no program with one of 128 KiB.
const MAX_NO_PROXY_BYTES: usize = 16 << 10;
const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const PEM_END: &str = "-----END CERTIFICATE-----";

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
    if no_proxy.iter().map(|entry| entry.get_ref().len() + 1).sum::<usize>() > MAX_NO_PROXY_BYTES {
        reader.cannot_work(
            &no_proxy[0],
            ("image_pulls.no_proxy", &format!("{} entries", no_proxy.len())),
            format!("`no_proxy` exceeds {} KiB", MAX_NO_PROXY_BYTES >> 10),
            "write networks and domains instead of single hosts, such as \"10.1.0.0/19\"",
        );
    }
    ImagePulls {
        proxy: proxy.as_ref().map(|url| url.get_ref().clone()),
        no_proxy: no_proxy.iter().map(|entry| entry.get_ref().clone()).collect(),
        ca: ca.as_ref().map(|text| read_certificates(reader, text)),
    }
}

/// Only an adopted machine can run a proxy of its own.
pub(super) fn check_proxy_host(
    reader: &mut Reader<'_>,
    written: &wire::ImagePulls,
    machines: &[MachineConfig],
) {
    let Some(url) = &written.proxy else { return };
    let Some((host, _)) = parse_proxy(url.get_ref()) else { return };
    let address =
        if host.eq_ignore_ascii_case("localhost") { Some(Ipv4Addr::LOCALHOST) } else { host.parse().ok() };
    if let Some(why) = address.and_then(|address| no_host(address, &[]))
        && machines.iter().any(|machine| machine.os == Os::Muster)
    {
        let hint = "write the LAN address of the proxy's host, and let the proxy listen there";
        reader.cannot_work(url, ("image_pulls.proxy", url.get_ref()), why, hint);
    }
}

/// containerd silently skips a certificate that is damaged or indented. So this refuses the first and fixes the second.
fn read_certificates(reader: &mut Reader<'_>, written: &Spanned<String>) -> String {
    let lines = written.get_ref().lines().map(str::trim).filter(|line| !line.is_empty());
    let text: String = lines.flat_map(|line| [line, "\n"]).collect();
    let certificates: Vec<_> =
        CertificateDer::pem_slice_iter(text.as_bytes()).map_while(Result::ok).collect();
    let (valid, _) = RootCertStore::empty().add_parsable_certificates(certificates.clone());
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
    for (number, der) in (1..).zip(&certificates).filter(|(_, der)| has_negative_serial(der)) {
        reader.cannot_work(
            written,
            ("image_pulls.ca", &format!("SHA-256 {:.12}", Digest::of(der).to_string())),
            format!("certificate {number} in `ca` has a negative serial number, so containerd skips it"),
            "have that CA issued again with a positive one; `openssl x509 -noout -serial` shows it",
        );
    }
    // Go wants nothing else on the lines of the markers. A text that it can read stays, because a change restarts k3s.
    let markers = text.lines().filter(|line| [PEM_BEGIN, PEM_END].contains(line)).count();
    if markers == 2 * valid { text } else { certificates.iter().map(|der| encode_pem(der)).collect() }
}

fn encode_pem(der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk) + "\n").collect();
    format!("{PEM_BEGIN}\n{lines}{PEM_END}\n")
}

/// The serial number follows the headers of two sequences and an optional version (RFC 5280, 4.1).
fn has_negative_serial(der: &[u8]) -> bool {
    fn skip_header(der: &[u8]) -> Option<&[u8]> {
        der.get(2 + usize::from(der.get(1)?.saturating_sub(0x80))..)
    }
    let fields = skip_header(der).and_then(skip_header);
    matches!(fields, Some([0xa0, 3, 2, 1, _, 2, _, 0x80..=0xff, ..] | [2, _, 0x80..=0xff, ..]))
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

    #[test]
    fn a_certificate_that_go_would_skip_is_written_anew_and_others_stay_as_they_were_applied() {
        let pem = certificate();
        let ca = |text: &str| read(&format!("ca = \"\"\"{text}\"\"\"")).unwrap().ca.unwrap();
        for end in ["%", "root@nas:~#"] {
            assert_eq!(ca(&format!("{}{end}", pem.trim_end())), pem);
        }
        let commented = format!("subject=CN=ca.lan\n{pem}");
        assert_eq!(ca(&commented), commented);
    }

    #[test]
    fn a_negative_serial_number_is_named() {
        let mut der = CertificateDer::from_pem_slice(certificate().as_bytes()).unwrap().to_vec();
        let version = der.windows(5).position(|bytes| bytes == [0xa0, 3, 2, 1, 2]).unwrap();
        der[version + 7] = 0x90;
        let text = format!(
            "{}\n[image_pulls]\nca = \"\"\"{}-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\"\"\"",
            include_str!("../../tests/fixtures/config/sound.toml"),
            certificate(),
            BASE64_STANDARD.encode(der)
        );
        let told =
            crate::config::parse("t", &text).unwrap().usable("t", &[]).map(drop).unwrap_err().to_string();
        assert!(told.starts_with("certificate 2 in `ca` has a negative serial number"), "{told}");
    }

    #[test]
    fn the_usual_exceptions_are_accepted() {
        read("no_proxy = ['localhost', '127.0.0.1', '::1', 'fd00::5', '[fd00::5]:5000']").unwrap();
    }

    #[test]
    fn many_or_long_mistakes_give_a_short_message() {
        for (keys, words) in [
            (format!("no_proxy = {:?}", vec!["10.*"; 254]), "and 234 more mistakes"),
            (format!("proxy = '{}'", "ü".repeat(70_000)), "is not a valid proxy URL"),
            (format!("no_proxy = [{}'a b']", "'a.lan', ".repeat(2000)), "'a b']"),
        ] {
            let told = read(&keys).unwrap_err();
            assert!(told.len() < 15_000 && told.contains(words), "{} bytes: {told:.300}", told.len());
        }
    }
}
