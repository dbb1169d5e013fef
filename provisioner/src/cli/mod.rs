//! The command line: one file for each command, with its subcommands. docs/commands.md describes them all.
//!
//! Results go to stdout, messages to stderr.

mod admission;
mod adopt;
mod apply;
/// Decides which architectures need files.
mod archs;
/// Asks questions on a terminal.
mod ask;
mod backup;
mod check;
/// Sends an operator's requests to the provisioner.
mod client;
mod cluster;
mod cluster_restore;
/// Asks the operator to confirm a command.
mod confirm;
/// Keeps the operator's credential on this computer.
mod credential;
/// Adds one machine to cluster.toml and applies it.
mod declare;
mod discovery;
mod doctor;
/// Parses the options that take a time.
mod duration;
/// Defines the exit codes.
pub mod exit;
mod fetch;
/// Writes a first cluster.toml.
mod first_file;
mod image;
mod init;
/// Says on Ctrl-C what continues.
mod interrupt;
mod inventory;
mod key;
mod kubeconfig;
/// Sends requests to the cluster's API servers.
mod kubernetes;
/// Asks the agents over the LAN.
mod lan;
/// `muster node logs`.
mod logs;
mod node;
/// `muster node add`.
mod node_add;
/// `muster node reinstall` and others that change a node.
mod node_change;
/// Waits for a drain, an uncordon or their cancellation.
mod node_command;
mod plan;
/// Asks what pods would lose in a change.
mod pod_data;
/// Switches machines on and off.
mod power;
/// Prints texts and tables.
mod print;
/// Shows what a command waits for.
mod progress;
mod registry;
mod restore;
/// `muster node rollback`.
mod rollback;
#[cfg(test)]
mod saved_files;
mod serve;
/// Shows that a slow step is running.
mod spinner;
/// Runs the system's `ssh`.
mod ssh;
mod status;
/// Opens the store beside a provisioner that may be starting.
mod store_access;
mod support_bundle;
mod system;
mod ui;
/// Finds edits of `cluster.toml` that are not applied.
mod unapplied;
mod up;
mod verify;

use crate::store::state_dir;
use clap::{Args, Parser, Subcommand, ValueEnum};
use exit::Failure;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

/// Turns bare machines into a k3s cluster.
#[derive(Debug, Parser)]
#[command(name = "muster", version, disable_help_subcommand = true)]
pub struct Cli {
    #[command(flatten)]
    common: Common,
    #[command(subcommand)]
    command: Command,
}

/// Options of all commands.
#[derive(Debug, Clone, Args)]
struct Common {
    /// The configuration [default: ./cluster.toml, then /etc/muster/cluster.toml]
    #[arg(long, global = true, env = "MUSTER_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// The provisioner's state directory
    #[arg(long, global = true, env = "MUSTER_STATE", value_name = "DIR", default_value = state_dir::DEFAULT)]
    state: PathBuf,
    /// The provisioner to ask, as ADDRESS:PORT [default: the one asked last]
    #[arg(long, global = true, env = "MUSTER_SERVER", value_name = "ADDRESS")]
    server: Option<String>,
    /// The cluster to ask, if you have keys for several
    #[arg(long, global = true, env = "MUSTER_CLUSTER", value_name = "NAME")]
    cluster: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    Table,
    Json,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Install a cluster, or add machines to it: every step, with questions; it can be run again
    Up(up::UpArgs),
    /// Generate a new cluster's keys and your operator key; writes a first cluster.toml if there is none
    Init(first_file::FirstFileArgs),
    /// Check cluster.toml
    Check,
    /// Check this machine and its LAN before the first machine boots
    Doctor(doctor::DoctorArgs),
    /// Run the provisioner until it is stopped
    Serve,
    /// Show what a changed cluster.toml changes, ask, and do it
    Apply(apply::ApplyArgs),
    /// Show every machine, from the provisioner or, without one, from the LAN
    Status(status::StatusArgs),
    /// Show every machine on a page in your browser
    Ui(ui::UiArgs),
    /// Collect what a developer needs when a boot does not work, without secrets
    SupportBundle(support_bundle::BundleArgs),
    /// Let kubectl use the cluster: write the access to your kubeconfig
    Kubeconfig(kubeconfig::KubeconfigArgs),
    /// Check pods, DNS, network, Services and Kata from inside the cluster
    Verify(verify::VerifyArgs),
    /// Print the machines as an inventory for Ansible
    Inventory(inventory::InventoryArgs),
    /// Show what each machine would do next, its disks and their plan IDs
    Plan(plan::PlanArgs),
    /// Add a machine that keeps its own system (DGX OS, Ubuntu, Debian) to the cluster, over SSH
    Adopt(adopt::AdoptArgs),
    /// Show and change single machines
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// For a limited time, admit the first key of each declared machine without a check
    #[command(subcommand)]
    Admission(admission::AdmissionCommand),
    /// For a limited time, let machines that are not in cluster.toml boot and describe themselves
    #[command(subcommand)]
    Discovery(discovery::DiscoveryCommand),
    /// Download the k3s and Kata of cluster.toml, check and register them
    Fetch(fetch::FetchArgs),
    /// Make and list boot images and node images, and register Kata and k3s
    #[command(subcommand)]
    Image(image::ImageCommand),
    /// Log in to private registries of container images
    #[command(subcommand)]
    Registry(registry::RegistryCommand),
    /// Show the k3s cluster, and help when it cannot go on by itself
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Write the provisioner's backup to a file; the nodes also keep one
    Backup(backup::BackupArgs),
    /// Make this computer the provisioner, from the backup that the nodes keep
    Restore(restore::RestoreArgs),
    /// Replace the provisioner's online key
    #[command(subcommand)]
    Key(key::KeyCommand),
}

pub fn run(cli: Cli) -> Result<(), Failure> {
    let Cli { common, command } = cli;
    match command {
        Command::Up(args) => up::run(&common, &args),
        Command::Init(args) => init::run(&common, &args),
        Command::Check => check::run(&common),
        Command::Doctor(args) => doctor::run(&common, &args),
        Command::Serve => serve::run(&common),
        Command::Apply(args) => apply::run(&common, &args),
        Command::Status(args) => status::run(&common, &args),
        Command::Ui(args) => ui::run(&common, &args),
        Command::SupportBundle(args) => support_bundle::run(&common, &args),
        Command::Kubeconfig(args) => kubeconfig::run(&common, &args),
        Command::Verify(args) => verify::run(&common, &args),
        Command::Inventory(args) => inventory::run(&common, &args),
        Command::Plan(args) => plan::run(&common, &args),
        Command::Adopt(args) => adopt::run(&common, &args),
        Command::Node(args) => node::run(&common, &args),
        Command::Admission(args) => admission::run(&common, &args),
        Command::Discovery(args) => discovery::run(&common, &args),
        Command::Fetch(args) => fetch::run(&common, &args),
        Command::Image(args) => image::run(&common, &args),
        Command::Registry(args) => registry::run(&common, &args),
        Command::Cluster(args) => cluster::run(&common, &args),
        Command::Backup(args) => backup::run(&common, &args),
        Command::Restore(args) => restore::run(&common, &args),
        Command::Key(args) => key::run(&common, &args),
    }
}

fn now_unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
