//! Tests clusters of several servers with real etcd: how they are made, used, broken and repaired.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

/// Servers in network namespaces.
mod lab;

/// Failures.
mod broken;
/// Normal use and repairs.
mod made;

use lab::{Lab, Node};
use rig::lan::address;

fn first(lab: &mut Lab) {
    lab.config(1, "cluster-init: true\ntoken: sekret\nagent-token: agentonly\nsecrets-encryption: true\n");
    lab.start(1, "server");
    lab.wait_ready(1);
}

fn joins(lab: &mut Lab, n: Node) {
    let token = lab.token(1, "token");
    let server = address(1);
    lab.config(
        n,
        &format!("server: https://{server}:6443\ntoken: {token}\nagent-token: agentonly\nsecrets-encryption: true\n"),
    );
    lab.start(n, "server");
}
