//! Sends requests through the proxy of the environment, or past it where `NO_PROXY` says so.

use std::net::IpAddr;
use ureq::http::{Response, Uri, header};
use ureq::{Agent, Body, Proxy};

#[derive(Debug)]
pub struct Web {
    proxied: Agent,
    direct: Agent,
    no_proxy: String,
}

/// GitHub needs one.
const MOST_REDIRECTS: usize = 10;

impl Web {
    /// `agent` must not follow redirects, because the next host may need the other way.
    pub(super) fn new(agent: impl Fn(Option<Proxy>) -> Agent) -> Self {
        // Without ureq's own reading of NO_PROXY.
        let proxy = Proxy::try_from_env().and_then(|found| Proxy::new(&found.uri().to_string()).ok());
        // As curl: the name in lower case goes first, and an empty value is none.
        let named = ["no_proxy", "NO_PROXY"].into_iter().filter_map(|name| std::env::var(name).ok());
        let no_proxy = named.into_iter().find(|value| !value.is_empty()).unwrap_or_default();
        Self { proxied: agent(proxy), direct: agent(None), no_proxy }
    }

    pub(crate) fn select_agent(&self, url: &str) -> &Agent {
        let is_direct = url.parse().is_ok_and(|url| is_excepted(&self.no_proxy, &url));
        if is_direct { &self.direct } else { &self.proxied }
    }

    /// Opens this address from this byte on, and follows redirects.
    pub(super) fn get(&self, url: &str, from: u64) -> Result<Response<Body>, ureq::Error> {
        let (mut url, mut redirects) = (url.to_string(), 0);
        loop {
            let mut request = self.select_agent(&url).get(&url);
            if from > 0 {
                request = request.header(header::RANGE, format!("bytes={from}-"));
            }
            let response = request.call()?;
            let location = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
            match location.filter(|_| response.status().is_redirection() && redirects < MOST_REDIRECTS) {
                Some(location) => url = resolve(&url, location),
                None => return Ok(response),
            }
            redirects += 1;
        }
    }
}

/// The address that `location` names on the page `url` (RFC 3986 §5.2, without dots in paths).
fn resolve(url: &str, location: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("https", url));
    let (host, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    if location.starts_with("//") {
        format!("{scheme}:{location}")
    } else if location.starts_with('/') {
        format!("{scheme}://{host}{location}")
    } else if location.parse::<Uri>().is_ok_and(|uri| uri.scheme().is_some()) {
        location.into()
    } else {
        let path = path.split('?').next().unwrap_or_default();
        format!("{scheme}://{host}{}/{location}", path.rsplit_once('/').map_or("", |(folder, _)| folder))
    }
}

/// Whether `NO_PROXY` names this address. As for curl, entries are separated by commas or blanks, a domain stands for all
/// below it, and a network such as `10.0.0.0/8` for the addresses in it. An entry with a port is for that port alone.
fn is_excepted(no_proxy: &str, url: &Uri) -> bool {
    let Some(host) = url.host() else { return false };
    let port = url.port_u16().unwrap_or(if url.scheme_str() == Some("http") { 80 } else { 443 });
    let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    let address: Option<IpAddr> = host.parse().ok();
    no_proxy.split(|c: char| c == ',' || c.is_whitespace()).filter(|entry| !entry.is_empty()).any(|entry| {
        let entry = entry.to_ascii_lowercase();
        let entry = match entry.rsplit_once(':') {
            // An IPv6 address has more colons, or brackets.
            Some((name, of)) if !name.contains(':') || name.ends_with(']') => {
                if of.parse() != Ok(port) {
                    return false;
                }
                name
            }
            _ => &entry,
        };
        let entry = entry.trim_matches(['[', ']']);
        if let Some(address) = address {
            return is_within(address, entry)
                || entry.strip_suffix('*').is_some_and(|all| host.starts_with(all));
        }
        let domain = entry.trim_start_matches('*').trim_matches('.');
        entry == "*" || host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    })
}

/// Whether `network` is this address, or a network with it.
fn is_within(address: IpAddr, network: &str) -> bool {
    let (network, bits) = match network.split_once('/') {
        Some((network, bits)) => (network, bits.parse().ok()),
        None => (network, Some(128)),
    };
    match (address, network.parse(), bits) {
        (IpAddr::V4(address), Ok(IpAddr::V4(network)), Some(bits @ (0..=32 | 128))) => {
            (address.to_bits() ^ network.to_bits()).checked_shr(32_u32.saturating_sub(bits)).unwrap_or(0) == 0
        }
        (IpAddr::V6(address), Ok(IpAddr::V6(network)), Some(bits @ 0..=128)) => {
            (address.to_bits() ^ network.to_bits()).checked_shr(128 - bits).unwrap_or(0) == 0
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_is_read_as_usual() {
        let excepted = |no_proxy: &str, url: &str| is_excepted(no_proxy, &url.parse().unwrap());
        for (no_proxy, url) in [
            ("a.test, mirror.lan", "https://mirror.lan/x"),
            ("a.test mirror.lan", "https://mirror.lan/x"),
            ("lan", "https://mirror.lan"),
            (".lan", "https://mirror.lan"),
            ("*.lan", "https://mirror.lan"),
            (".mirror.lan", "https://mirror.lan"),
            ("Mirror.LAN.", "https://mirror.lan:8443/x"),
            ("mirror.lan", "https://MIRROR.lan./x"),
            ("mirror.lan:443", "https://mirror.lan"),
            ("mirror.lan:80", "http://mirror.lan"),
            ("*", "https://mirror.lan"),
            ("*", "https://10.0.0.5"),
            ("10.0.0.5", "https://10.0.0.5:8443"),
            ("10.0.0.5:8443", "https://10.0.0.5:8443"),
            ("192.168.0.0/16,10.0.0.0/8", "http://10.1.2.3/x"),
            ("0.0.0.0/0", "http://10.1.2.3/x"),
            ("10.*", "http://10.1.2.3/x"),
            ("fd00::/8", "http://[fd12::1]:80/x"),
            ("::1", "http://[::1]/x"),
            ("[::1]:80", "http://[::1]/x"),
        ] {
            assert!(excepted(no_proxy, url), "{no_proxy}: {url}");
        }
        for (no_proxy, url) in [
            ("", "https://mirror.lan"),
            (", ,", "https://mirror.lan"),
            ("irror.lan", "https://mirror.lan"),
            ("mirror.lan", "https://lan"),
            ("mirror.lan:8443", "https://mirror.lan"),
            ("10.0.0.0/8", "https://11.0.0.1"),
            ("10.0.0.0/33", "https://10.0.0.1"),
            ("10.0.0.0/x", "https://10.0.0.1"),
            ("10.0.0.1", "https://10.0.0.10"),
            ("0.1", "https://10.0.0.1"),
            ("fd00::/8", "http://10.0.0.1"),
        ] {
            assert!(!excepted(no_proxy, url), "{no_proxy}: {url}");
        }
    }

    #[test]
    fn a_redirect_may_name_only_a_path() {
        let page = "https://mirror.lan/a/b?c=/d";
        for (location, url) in [
            ("https://x.lan/y", "https://x.lan/y"),
            ("//x.lan/y", "https://x.lan/y"),
            ("/y?z=http://x", "https://mirror.lan/y?z=http://x"),
            ("y", "https://mirror.lan/a/y"),
        ] {
            assert_eq!(resolve(page, location), url);
        }
    }
}
