//! Builds the HTTP responses of both ports.

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Response, StatusCode};

/// The content type of Muster's own formats.
pub(super) const WIRE: &str = "application/octet-stream";

pub(super) fn body(bytes: impl Into<Bytes>, kind: &'static str) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(bytes.into()));
    response.headers_mut().insert("content-type", hyper::header::HeaderValue::from_static(kind));
    response
}

pub(super) fn text(status: StatusCode, text: &'static str) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from_static(text.as_bytes())));
    *response.status_mut() = status;
    response
}
