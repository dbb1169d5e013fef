//! The Muster provisioner: boots machines over the network, installs them, and joins them to the cluster.
//!
//! `serve` receives a request and passes it to `core`. `core` asks a pure function in `machines` or `cluster` for
//! the decision, saves the result in `store`, and answers.

/// The routes of the API and their types, which server and command line share.
pub mod api;
/// Reads and checks `cluster.toml`.
pub mod config;
/// What all parts read: the store, the configuration and the keys.
pub mod context;
/// Replaces a file in one step.
pub mod durable;
/// This host's links, addresses and routes.
pub mod host_network;
/// The database, the keys and the files that machines download.
pub mod store;

/// Decides who gets which answer to a network boot. Pure.
pub mod boot;
/// The rules of the cluster: joins, replacements and upgrades. Pure.
pub mod cluster;
/// What is known about each machine, and how it is shown.
pub mod status;

/// Holds these parts, and orders the steps of each request.
pub mod core;
/// Who a machine is, whether its disk may be written, and what it is told to run.
pub mod machines;
/// Backups of the provisioner, and what stops an old copy of it or a second one.
pub mod recovery;
/// The owner's Kubernetes YAML.
pub mod workloads;

/// Posts dead nodes, lost quorum and rollbacks to Slack or Discord.
pub mod alerts;

/// Builds boot images, and packs node images.
pub mod image;

/// Downloads and checks releases of k3s and Kata.
pub mod fetch;

/// Checks the provisioner and its LAN for `muster doctor`.
pub mod doctor;

/// Collects what `muster support-bundle` writes.
pub mod bundle;

/// DHCP, TFTP, HTTP and the TLS API.
pub mod serve;

/// The command line.
pub mod cli;
