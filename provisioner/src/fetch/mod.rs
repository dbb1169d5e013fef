//! Downloads the releases of k3s and Kata that a cluster needs, and checks them.

/// Asks which releases exist.
pub mod available;
/// Downloads and checks one file.
pub mod download;
/// Lists the files that are needed. Pure.
pub mod plan;
/// Reads files from GitHub, a mirror or a directory.
pub mod source;
/// Reads the published digests. Pure.
pub mod sums;
/// Sends requests through a proxy or past it.
mod web;
