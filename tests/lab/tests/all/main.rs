//! Tests the program `lab`.
#![allow(clippy::unwrap_used, reason = "a test may unwrap, its helpers too")]

mod cleanup;
mod cluster;

use std::path::PathBuf;

/// An empty directory, different for each test. It stays, with the logs.
fn directory(test: &str) -> PathBuf {
    let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(test);
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).unwrap();
    dir
}
