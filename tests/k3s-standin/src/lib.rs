//! Behaves like k3s on machines where the real one cannot run. It runs real etcd, and joins, answers and fails as k3s
//! does. In the full mode it also runs upstream Kubernetes. In the light mode it has a small API server and no pods.
//!
//! `--version` and the Node objects say that it is a stand-in. Its README lists the differences. Everything runs
//! in one thread.
#![forbid(unsafe_code)]

pub mod api; // the light mode's Kubernetes API, with its objects in etcd
pub mod base; // paths, settings, log lines, certificates, HTTPS
pub mod cli; // the command line: server, agent, kubectl, etcd-snapshot, --version
pub mod etcd; // runs the real etcd, and talks to it
pub mod kubectl; // the kubectl commands that Muster uses
pub mod kubelet; // registers the Node and sends heartbeats, for servers and workers
pub mod kubernetes; // the full mode: runs the real programs of Kubernetes
pub mod server; // k3s server: bootstrap, join, supervisor port, readiness, controllers
pub mod snapshot; // k3s etcd-snapshot
pub mod worker; // k3s agent: certificates, load balancer
