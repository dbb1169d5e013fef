//! Makes the answer to a request: status, headers, and which bytes of the file (RFC 9110).

use super::request::{FileRequest, Range, Target};
use hyper::{Method, StatusCode};
use muster_protocol::ids::Digest;

/// An answer: its head as text, and which part of the file is its body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileResponse {
    pub status: StatusCode,
    pub head: String,
    /// First byte and number of bytes.
    pub body: Option<(u64, u64)>,
    pub close: bool,
}

pub fn refusal(status: StatusCode, close: bool) -> FileResponse {
    let allow = if status == StatusCode::METHOD_NOT_ALLOWED { "Allow: GET, HEAD\r\n" } else { "" };
    let head = head(status, &format!("{allow}Content-Length: 0\r\n"), close);
    FileResponse { status, head, body: None, close }
}

pub fn respond(request: &FileRequest, size: u64, digest: Digest) -> FileResponse {
    let etag = format!("\"{digest}\"");
    let kind = match request.target {
        // EDK2 accepts a boot file by this type, or by `.efi` in its name.
        Some(Target::Boot(_)) => "application/efi",
        Some(Target::Artifact(_)) | None => "application/octet-stream",
    };
    let common = format!("ETag: {etag}\r\nAccept-Ranges: bytes\r\n");
    let close = request.close;
    let answer = |status, headers: String, body: Option<(u64, u64)>| {
        let body = body.filter(|_| request.method == Method::GET);
        FileResponse { status, head: head(status, &(headers + &common), close), body, close }
    };
    // Weak comparison (RFC 9110 §8.8.3.2).
    let is_current = |tag: &str| tag.strip_prefix("W/").unwrap_or(tag) == etag;
    if request.if_none_match.trim() == "*" || request.if_none_match.split(',').map(str::trim).any(is_current)
    {
        return answer(StatusCode::NOT_MODIFIED, String::new(), None);
    }
    // A range counts only for GET (RFC 9110 §14.2), and only if the client has the same version.
    let range = request.range.filter(|_| {
        request.method == Method::GET && request.if_range.as_ref().is_none_or(|tag| *tag == etag)
    });
    let Some(range) = range else {
        let headers = format!("Content-Type: {kind}\r\nContent-Length: {size}\r\n");
        return answer(StatusCode::OK, headers, Some((0, size)));
    };
    let Some((first, count)) = within(range, size) else {
        let headers = format!("Content-Range: bytes */{size}\r\nContent-Length: 0\r\n");
        return answer(StatusCode::RANGE_NOT_SATISFIABLE, headers, None);
    };
    let headers = format!(
        "Content-Type: {kind}\r\nContent-Length: {count}\r\nContent-Range: bytes {first}-{}/{size}\r\n",
        first + count - 1
    );
    answer(StatusCode::PARTIAL_CONTENT, headers, Some((first, count)))
}

/// First byte and number of bytes of a range that has at least one.
fn within(range: Range, size: u64) -> Option<(u64, u64)> {
    let (first, end) = match range {
        Range::From { first, last } => (first, last.map_or(size, |last| last.saturating_add(1).min(size))),
        Range::Last(count) => (size.saturating_sub(count), size),
    };
    (first < end).then(|| (first, end - first))
}

fn head(status: StatusCode, headers: &str, close: bool) -> String {
    let connection = if close { "Connection: close\r\n" } else { "" };
    format!("HTTP/1.1 {status}\r\n{headers}{connection}\r\n")
}

#[cfg(test)]
mod tests {
    use super::{super::request::read, *};

    const DIGEST: Digest = Digest([0xab; 32]);

    fn answer(method: &str, headers: &str) -> FileResponse {
        let text = format!("{method} /boot/a.efi HTTP/1.1\r\n{headers}\r\n");
        let (request, _) = read(text.as_bytes()).unwrap().unwrap();
        respond(&request, 1000, DIGEST)
    }

    #[test]
    fn a_boot_file_has_the_type_and_length_that_firmware_wants() {
        let get = answer("GET", "");
        assert_eq!((get.status, get.body), (StatusCode::OK, Some((0, 1000))));
        assert!(get.head.starts_with("HTTP/1.1 200 OK\r\n") && get.head.ends_with("\r\n\r\n"));
        assert!(get.head.contains("Content-Type: application/efi\r\nContent-Length: 1000\r\n"));
        let head = answer("HEAD", "");
        assert_eq!((head.head, head.body), (get.head, None));
    }

    #[test]
    fn a_range_gives_its_bytes() {
        let cases = [
            ("bytes=0-0", Some((0, 1)), "bytes 0-0/1000"),
            ("bytes=10-19", Some((10, 10)), "bytes 10-19/1000"),
            ("bytes=990-", Some((990, 10)), "bytes 990-999/1000"),
            ("bytes=990-5000", Some((990, 10)), "bytes 990-999/1000"),
            ("bytes=0-18446744073709551615", Some((0, 1000)), "bytes 0-999/1000"),
            ("bytes=-7", Some((993, 7)), "bytes 993-999/1000"),
            ("bytes=-7000", Some((0, 1000)), "bytes 0-999/1000"),
            ("bytes=1000-", None, "bytes */1000"),
            ("bytes=-0", None, "bytes */1000"),
        ];
        for (range, body, says) in cases {
            let answer = answer("GET", &format!("Range: {range}\r\n"));
            assert_eq!(answer.body, body, "{range}");
            assert!(answer.head.contains(&format!("Content-Range: {says}\r\n")), "{range}: {}", answer.head);
            let status =
                if body.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::RANGE_NOT_SATISFIABLE };
            assert_eq!(answer.status, status);
        }
        assert_eq!(answer("GET", "Range: bytes=0-1,5-6\r\n").body, Some((0, 1000)), "several are ignored");
    }

    #[test]
    fn a_range_of_another_version_is_the_whole_file() {
        let tag = "ab".repeat(32);
        let range = |tag: &str| answer("GET", &format!("Range: bytes=5-\r\nIf-Range: \"{tag}\"\r\n")).body;
        assert_eq!((range(&tag), range("old")), (Some((5, 995)), Some((0, 1000))));
    }

    #[test]
    fn a_client_that_has_the_file_does_not_get_it_again() {
        let tag = "ab".repeat(32);
        for tags in [format!("\"{tag}\""), format!("\"x\", W/\"{tag}\""), "*".into()] {
            let answer = answer("GET", &format!("If-None-Match: {tags}\r\n"));
            assert_eq!((answer.status, answer.body), (StatusCode::NOT_MODIFIED, None), "{tags}");
        }
        assert_eq!(answer("GET", "If-None-Match: \"x\"\r\n").status, StatusCode::OK);
    }

    #[test]
    fn a_refusal_says_what_is_allowed() {
        let refusal = refusal(StatusCode::METHOD_NOT_ALLOWED, true);
        assert!(
            refusal.head.contains("Allow: GET, HEAD\r\n") && refusal.head.contains("Connection: close\r\n")
        );
    }
}
