//! Tests the model itself, against recordings of a real k3s.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

/// Records the model's member lists, and compares them with a recording.
mod recorder;
/// Recordings of a real k3s, replayed.
mod timelines;
