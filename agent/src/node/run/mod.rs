//! The node's service: it observes the node, decides, acts, and reports to the provisioner. Start reading at [`service`].

/// The service's loop.
pub mod service;

/// Carries out what a round decides.
mod actions;
/// Watches the file system of `/var`.
mod disk_watch;
/// Builds the node's status.
pub mod health;
/// Warns of lost kernel arguments.
mod kernel_args;
/// Decides whether this server has become an etcd member.
mod member;
/// The state that the parts of the service share.
mod node_state;
/// Observes the address, k3s, etcd, the gate and the hardware.
mod observe;
/// The node's current problems.
mod problems;
/// Decides what the node does next.
pub mod round;
/// Keeps a sandbox node fit for Kata pods.
mod sandbox;
/// Shows the status on the screen and the serial ports.
mod screen;
/// Decides why a running node cannot run pods.
mod sickness;
/// Probes containerd, k3s's log and the address in the background.
mod slow_probes;

/// Verifies and saves what the provisioner sends.
pub(crate) mod accept;
/// Keeps a copy of the provisioner's backup.
pub mod backup;
/// Keeps a copy of etcd's snapshot.
mod snapshot;
/// Compares the clock with the provisioner's.
mod time_sync;
/// Exchanges reports and replies with the provisioner.
mod uplink;
/// Applies the owner's Kubernetes YAML.
mod workloads;

/// Installs the files of k3s and Kata in the background.
mod file_installer;
/// Writes hosts, resolv.conf and SSH keys.
mod host_files;
/// Follows the DHCP lease.
mod lease;
/// Takes back an address that was left to another node.
mod left_address;
/// Applies network files, and pings the peers during their trial.
mod network_watch;
/// Resets a NIC that hangs.
mod nic_watch;
/// Keeps a declared address on a port that has a link.
mod port_watch;
/// Installs everything that k3s needs before its first start.
mod prepare;
/// Checks that a new proxy accepts connections.
mod proxy_check;
/// Retries of failed steps.
mod retries;
/// Applies the owner's kernel modules and sysctls.
mod settings;
/// Connects the trials of settings to the disk, systemd and the network.
mod settings_watch;
/// Marks the booted slot as good.
mod slot;
/// Writes the authorized SSH keys.
mod ssh_keys;
/// Decides what the trials of settings need in each round.
pub mod trial_runner;

/// Runs the commands of the provisioner.
pub mod commands;
/// Confirms an OS update, or rolls it back.
mod os_update_watch;
