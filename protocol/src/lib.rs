//! Types and codecs that the agent and the provisioner exchange, and decisions that both make. No I/O.
//!
//! The crate is `no_std` + `alloc`; time, randomness and keys are arguments. A signed statement can be used only after
//! [`signed::Signed::verify`]. docs/formats.md lists what is written and sent; `tests/golden` keeps the bytes of each
//! release.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod hex;
/// Names, numbers and digests.
pub mod ids;
/// The rules for names of files, modules and hosts.
pub mod names;
/// Large numbers and bytes as text in JSON.
pub mod text;
/// The encoding of everything that is written to a disk or sent.
pub mod wire;

/// Hardware classes.
pub mod class;
/// The hardware that was detected on a machine.
pub mod inventory;

/// Node, operator and cluster keys; fingerprints.
pub mod keys;
/// Secrets encrypted for one key.
pub mod sealed;
/// Signed statements.
pub mod signed;

/// How an agent reports that something has failed.
pub mod agent_error;
/// The provisioner's encrypted backup.
pub mod backup;
/// The provisioner's signed broadcast on the LAN.
pub mod beacon;
/// How a boot image knows itself.
pub mod build_id;
/// What an agent can do.
pub mod capability;
/// Infers the capabilities of agents that report none.
pub mod compat;
/// The one model of health: a code, a severity, a message and a hint.
pub mod condition;
/// How data disks are named, and where they may be mounted.
pub mod data_disk;
/// DHCP packets, for the boot answers and for the agent's own client.
pub mod dhcp;
/// What servers report about etcd.
pub mod etcd;
/// Builds a FAT32 file system, for the ESP and for USB sticks.
pub mod fat;
/// The NVIDIA GPUs of a node.
pub mod gpu;
/// Permission to start k3s as a new member; commands to a node's agent.
pub mod grant;
/// What GPUs and disks say about themselves.
pub mod health;
/// The first message of a booting machine, and its answer.
pub mod hello;
/// Error messages in one line.
pub mod hint;
/// The index of a node image.
pub mod image;
/// The proxy and private CAs for container images.
pub mod image_pulls;
/// What k3s accepts in its configuration.
pub mod k3s;
/// Status questions to agents over UDP.
pub mod lan;
/// The description of what one node should be.
pub mod manifest;
/// The record on a disk that says whether it is installed.
pub mod marker;
/// The owner's files for systemd-networkd.
pub mod networkd;
/// Permission to install one disk.
pub mod order;
/// What pods keep on a node's disks.
pub mod pod_data;
/// How long etcd has had no quorum, and whether it can spare a node.
pub mod quorum;
/// Decides whether a node is ready.
pub mod ready;
/// Registries of container images, and their encrypted logins.
pub mod registry;
/// What a removed node is told, and how it reports an erase.
pub mod removal;
/// The list of nodes and operators.
pub mod roster;
/// The owner's sysctls, kernel modules, time servers and files.
pub mod settings;
/// The names of a disk's two root partitions.
pub mod slot;
/// The encrypted copy of etcd's snapshot.
pub mod snapshot;
/// The settings that go to one node at a time.
pub mod staged;
/// The status of a node.
pub mod status;
/// What a running agent and the provisioner exchange.
pub mod sync;
/// The two systems on a node's disk.
pub mod system;
/// The owner's Kubernetes YAML, and the cluster's record of what was applied.
pub mod workloads;
