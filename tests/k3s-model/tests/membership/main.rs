//! Tests Muster's own decisions against the model of k3s: who makes the cluster, who may join, and whether a
//! node may start k3s.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

/// Single decisions on hand-made reports.
mod decisions;
/// Operations that meet each other, with the real provisioner.
mod operations;
/// Simulates machines around the real provisioner.
mod site;
