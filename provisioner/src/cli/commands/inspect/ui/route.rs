//! Decides which request gets which answer. Other users of this host can reach the port, and so can every web page
//! in a browser there: the secret keeps both out, and the check of the host name stops DNS rebinding.

use hyper::Method;
use muster_protocol::ids::Digest;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Route {
    File { content_type: &'static str, text: &'static str },
    Status,
    Refused { status: u16, why: &'static str },
}

pub(super) fn route(secret: &str, method: &Method, host: Option<&str>, path: &str) -> Route {
    let refused = |status, why| Route::Refused { status, why };
    if !host.is_some_and(is_loopback) {
        return refused(403, "this page answers only as 127.0.0.1 or localhost");
    }
    let (given, file) = path.strip_prefix('/').and_then(|rest| rest.split_once('/')).unwrap_or_default();
    // The time that this takes tells nothing about the secret.
    if Digest::of(given.as_bytes()) != Digest::of(secret.as_bytes()) {
        return refused(403, "open the full URL that `muster ui` printed; it changes with each start");
    }
    if method != Method::GET {
        return refused(405, "this page is read-only");
    }
    match file {
        "" => Route::File { content_type: "text/html", text: include_str!("page.html") },
        "page.css" => Route::File { content_type: "text/css", text: include_str!("page.css") },
        "page.js" => Route::File { content_type: "text/javascript", text: include_str!("page.js") },
        "status" => Route::Status,
        _ => refused(404, "there is no such file"),
    }
}

/// With any port, because `ssh -L` may forward another one.
fn is_loopback(host: &str) -> bool {
    let (name, port) = host.split_once(':').unwrap_or((host, "80"));
    matches!(name, "127.0.0.1" | "localhost") && port.parse::<u16>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status_of(method: &Method, host: Option<&str>, path: &str) -> u16 {
        match route("c0ffee", method, host, path) {
            Route::Refused { status, .. } => status,
            Route::File { .. } | Route::Status => 200,
        }
    }

    #[test]
    fn nothing_is_served_without_the_secret() {
        let get = |path| status_of(&Method::GET, Some("127.0.0.1:4000"), path);
        assert_eq!(["/c0ffee/", "/c0ffee/status", "/c0ffee/page.js"].map(get), [200; 3]);
        for path in ["", "/", "//", "/status", "//status", "/c0ffe/", "/c0ffee", "/c0ffee0/", "/x/c0ffee/"] {
            assert_eq!(get(path), 403, "{path}");
        }
        assert_eq!(get("/c0ffee/../operator.key"), 404);
    }

    #[test]
    fn another_host_name_is_refused_even_with_the_secret() {
        let get = |host| status_of(&Method::GET, host, "/c0ffee/status");
        assert_eq!([Some("localhost:9"), Some("127.0.0.1")].map(get), [200; 2]);
        for host in ["", "other.example:4000", "localhost.other.example", "localhost:1@other.example"] {
            assert_eq!(get(Some(host)), 403, "{host}");
        }
        assert_eq!(get(None), 403);
    }

    #[test]
    fn it_only_reads() {
        for method in [Method::POST, Method::PUT, Method::DELETE] {
            assert_eq!(status_of(&method, Some("localhost"), "/c0ffee/status"), 405);
        }
    }
}
