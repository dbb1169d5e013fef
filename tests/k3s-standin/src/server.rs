//! `k3s server`: joins or makes a cluster, runs etcd, and answers on port 6443.

pub mod bootstrap; // makes the CAs and tokens, or fetches them from another server
pub mod control_plane; // starts the real programs of Kubernetes
pub mod controllers; // watches the quorum, and removes members of deleted Nodes
pub mod datastore; // starts etcd, and handles its end
pub mod joining; // joins an existing cluster
pub mod readiness; // waits until this server is a voter, then sends READY=1
pub mod reset; // --cluster-reset
pub mod run; // runs one start until it ends
pub mod state; // the state that all tasks of a server share
pub mod supervisor; // answers on port 6443
