//! Clients that use Kubernetes while its nodes change.

/// Requests to the API servers.
pub mod api;
/// Measures the API's pauses at the virtual IP.
pub mod api_pause;
/// Pods that test the size of Kata's guests.
pub mod kata;
/// The operator's kubectl.
pub mod kubectl;
/// Reads all the time.
pub mod reader;
/// A web application, and a client that calls it.
pub mod web;
/// Writes all the time.
pub mod writer;
