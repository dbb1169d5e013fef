//! Reads the head of an HTTP request (RFC 9112), as far as a file server needs it.

use hyper::{Method, StatusCode};
use muster_protocol::ids::Digest;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileRequest {
    pub method: Method,
    /// `None`: there is no such path.
    pub target: Option<Target>,
    pub range: Option<Range>,
    /// The list of versions that the client already has, or `*`.
    pub if_none_match: String,
    /// The version in `If-Range`. The range counts only if the file is still this version.
    pub if_range: Option<String>,
    /// The connection ends after the answer.
    pub close: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// `/boot/<name>.efi`
    Boot(String),
    /// `/artifact/<sha256>`
    Artifact(Digest),
}

/// One range of bytes. A request for several ranges gets the whole file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Range {
    From { first: u64, last: Option<u64> },
    Last(u64),
}

/// Returns the request and the length of its head, or `None` while the head is not complete.
pub fn read(bytes: &[u8]) -> Result<Option<(FileRequest, usize)>, StatusCode> {
    let mut headers = [httparse::EMPTY_HEADER; MOST_HEADERS];
    let mut parsed = httparse::Request::new(&mut headers);
    let length = match parsed.parse(bytes) {
        Ok(httparse::Status::Complete(length)) if length > LARGEST => return Err(TOO_LARGE),
        Ok(httparse::Status::Complete(length)) => length,
        Ok(httparse::Status::Partial) if bytes.len() >= LARGEST => return Err(TOO_LARGE),
        Ok(httparse::Status::Partial) => return Ok(None),
        Err(httparse::Error::TooManyHeaders) => return Err(TOO_LARGE),
        Err(_) => return Err(StatusCode::BAD_REQUEST),
    };
    let (Some(method), Some(path), Some(version)) = (parsed.method, parsed.path, parsed.version) else {
        return Err(StatusCode::BAD_REQUEST);
    };
    let mut request = FileRequest {
        method: method.parse().map_err(|_| StatusCode::BAD_REQUEST)?,
        target: target(path),
        range: None,
        if_none_match: String::new(),
        if_range: None,
        close: version == 0,
    };
    for header in parsed.headers {
        let is = |name: &str| header.name.eq_ignore_ascii_case(name);
        // Values that are not text are ignored.
        let Ok(value) = std::str::from_utf8(header.value) else { continue };
        if is("range") {
            request.range = range(value);
        } else if is("if-none-match") {
            request.if_none_match = value.into();
        } else if is("if-range") {
            request.if_range = Some(value.trim().into());
        } else if is("connection") {
            let says = |word: &str| value.split(',').any(|part| part.trim().eq_ignore_ascii_case(word));
            request.close = says("close") || (request.close && !says("keep-alive"));
        } else if is("transfer-encoding") || (is("content-length") && value.trim() != "0") {
            // Otherwise the body would be read as the next request.
            request.close = true;
        }
    }
    Ok(Some((request, length)))
}

fn target(path: &str) -> Option<Target> {
    // The absolute form (RFC 9112 §3.2.2). The host in it does not matter.
    let path = match path.strip_prefix("http://") {
        Some(rest) => &rest[rest.find('/')?..],
        None => path,
    };
    if let Some(name) = path.strip_prefix("/boot/") {
        return name.ends_with(".efi").then(|| Target::Boot(name.into()));
    }
    path.strip_prefix("/artifact/")?.parse().ok().map(Target::Artifact)
}

fn range(value: &str) -> Option<Range> {
    let (first, last) = value.trim().strip_prefix("bytes=")?.split_once('-')?;
    // Rust also parses `+5`, which is no number in HTTP.
    let number = |text: &str| text.bytes().all(|c| c.is_ascii_digit()).then(|| text.parse().ok()).flatten();
    match (first.trim(), last.trim()) {
        ("", last) => number(last).map(Range::Last),
        (first, "") => number(first).map(|first| Range::From { first, last: None }),
        (first, last) => {
            let (first, last) = (number(first)?, number(last)?);
            (first <= last).then_some(Range::From { first, last: Some(last) })
        }
    }
}

/// A longer head is answered with status 431.
pub const LARGEST: usize = 16 * 1024;
const TOO_LARGE: StatusCode = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
const MOST_HEADERS: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn whole(head: &str) -> FileRequest {
        let (request, length) = read(head.as_bytes()).unwrap().unwrap();
        assert_eq!(length, head.len());
        request
    }

    fn get(path: &str) -> Option<Target> {
        whole(&format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n")).target
    }

    #[test]
    fn firmwares_request_is_read() {
        let request = whole(
            "HEAD /boot/boot-x86_64.efi HTTP/1.1\r\nHost: 10.77.0.1\r\nUser-Agent: UefiHttpBoot/1.0\r\n\r\n",
        );
        assert_eq!(request.method, Method::HEAD);
        assert_eq!(request.target, Some(Target::Boot("boot-x86_64.efi".into())));
        assert!(!request.close);
    }

    #[test]
    fn only_two_kinds_of_path_exist() {
        let digest = "ab".repeat(32);
        assert_eq!(get(&format!("/artifact/{digest}")), Some(Target::Artifact(digest.parse().unwrap())));
        assert_eq!(get("http://10.77.0.1:80/boot/a.efi"), Some(Target::Boot("a.efi".into())));
        for path in [
            "/",
            "/boot/",
            "/boot/a",
            "//boot/a.efi",
            "/boot/a.efi?x",
            "/artifact/abcd",
            "/artifacts/x",
            "*",
            "http://x",
        ] {
            assert_eq!(get(path), None, "{path}");
        }
    }

    #[test]
    fn ranges_are_read_or_left_out() {
        let range = |text: &str| whole(&format!("GET / HTTP/1.1\r\nRange: {text}\r\n\r\n")).range;
        assert_eq!(range("bytes=0-99"), Some(Range::From { first: 0, last: Some(99) }));
        assert_eq!(range("bytes=7-"), Some(Range::From { first: 7, last: None }));
        assert_eq!(range("bytes=-5"), Some(Range::Last(5)));
        for bad in [
            "",
            "bytes",
            "bytes=",
            "bytes=-",
            "bytes=9-1",
            "bytes=a-b",
            "bytes=+1-2",
            "bytes=0-1,3-4",
            "lines=1-2",
            "bytes=99999999999999999999-",
        ] {
            assert_eq!(range(bad), None, "{bad}");
        }
    }

    #[test]
    fn version_and_headers_decide_whether_the_connection_stays_open() {
        let close = |head: &str| whole(&format!("GET / HTTP/{head}\r\n\r\n")).close;
        assert!(!close("1.1") && close("1.0"));
        assert!(close("1.1\r\nConnection: x, Close") && !close("1.0\r\nConnection: keep-alive"));
        assert!(close("1.1\r\nContent-Length: 5") && !close("1.1\r\nContent-Length: 0"));
        assert!(close("1.1\r\nTransfer-Encoding: chunked"));
    }

    #[test]
    fn a_large_head_is_told_from_a_bad_one() {
        assert_eq!(read(b""), Ok(None));
        assert_eq!(read(b"GET / HTTP/1.1\r\nHost"), Ok(None));
        assert_eq!(read(b"\0\x01\x02"), Err(StatusCode::BAD_REQUEST));
        assert_eq!(read(b"GET / HTTP/2.0\r\n\r\n"), Err(StatusCode::BAD_REQUEST));
        let long = format!("GET / HTTP/1.1\r\nX: {}", "a".repeat(LARGEST));
        assert_eq!(read(long.as_bytes()), Err(TOO_LARGE));
        let ended = format!("{long}\r\n\r\n");
        assert_eq!(read(ended.as_bytes()), Err(TOO_LARGE));
        let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(65));
        assert_eq!(read(many.as_bytes()), Err(TOO_LARGE));
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes in prop::collection::vec(any::<u8>(), 0..200), tail in "\\PC{0,80}") {
            let _ = read(&bytes);
            let _ = read(format!("GET /{tail} HTTP/1.1\r\nRange: {tail}\r\nIf-None-Match: {tail}\r\n\r\n").as_bytes());
            let _ = read(format!("GET http://{tail} HTTP/1.1\r\nRange: bytes={tail}\r\n\r\n").as_bytes());
        }
    }
}
