//! The agent's integration tests. They are one program, so that they are compiled and linked once.

#![allow(clippy::disallowed_types, reason = "only the agent itself needs timeouts")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(unreachable_pub, reason = "a test program exports nothing")]

#[allow(dead_code, reason = "the unit tests use the rest")]
#[path = "../../src/testing/cluster.rs"]
mod cluster;
mod support;

mod detect;
mod golden;
mod imports;
mod install;
mod kata;
mod network;
mod nodes;
mod update;
