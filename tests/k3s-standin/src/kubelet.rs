//! Does the kubelet's part on servers and workers. In the light mode no pod runs, but what can stop a real node from starting is checked.

pub mod containerd; // writes containerd's config, and checks the drop-ins
pub mod heartbeat; // registers the Node, and sends heartbeats
pub mod machine; // reads facts about this machine
pub mod node; // makes the Node object
pub mod password; // checks node passwords
