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
/// Keeps the operator's credential on this host.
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
/// Parses the command line and lays out the help.
pub mod help;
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
/// `muster node show`.
mod node_show;
/// Replaces the agents of 0.1.0 before an OS update.
mod old_agents;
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
/// Wraps messages to 80 columns.
mod wrap;

use crate::store::state_dir;
use clap::{Args, CommandFactory, Parser, Subcommand, ValueEnum};
use exit::Failure;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

/// Turns bare machines into a k3s cluster.
#[derive(Debug, Parser)]
#[command(name = "muster", version, after_help = help::EXAMPLES)]
pub struct Cli {
    #[command(flatten)]
    common: Common,
    #[command(subcommand)]
    command: Command,
}

/// Options of all commands.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
struct Common {
    /// The configuration file [default: ./cluster.toml, then /etc/muster/cluster.toml]
    #[arg(long, global = true, env = "MUSTER_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// The provisioner's state directory
    #[arg(long, global = true, env = "MUSTER_STATE", value_name = "DIR", default_value = state_dir::DEFAULT)]
    state: PathBuf,
    /// The provisioner, as ADDRESS:PORT [default: the last one used]
    #[arg(long, global = true, env = "MUSTER_SERVER", value_name = "ADDRESS")]
    server: Option<String>,
    /// The cluster to use, if you have keys for several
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
    /// Install a cluster or add machines, guided step by step
    Up(up::UpArgs),
    /// Generate a new cluster's keys, and cluster.toml if missing
    Init(init::InitArgs),
    /// Validate cluster.toml
    Check(check::CheckArgs),
    /// Check this host and its network before the first boot
    Doctor(doctor::DoctorArgs),
    /// Run the provisioner in the foreground
    Serve,
    /// Apply changes to cluster.toml, or roll out an OS update
    Apply(apply::ApplyArgs),
    /// Show the state of every machine
    Status(status::StatusArgs),
    /// Show the cluster's status in your browser
    Ui(ui::UiArgs),
    /// Collect logs and diagnostics, without secrets
    SupportBundle(support_bundle::BundleArgs),
    /// Add the cluster to your kubeconfig
    Kubeconfig(kubeconfig::KubeconfigArgs),
    /// Test pods, DNS, networking, Services and Kata in the cluster
    Verify(verify::VerifyArgs),
    /// Print an Ansible inventory
    Inventory(inventory::InventoryArgs),
    /// Show each machine's disks, their plan IDs, and its next step
    Plan(plan::PlanArgs),
    /// Add a machine over SSH, keeping its OS (DGX OS, Ubuntu, ...)
    Adopt(adopt::AdoptArgs),
    /// Inspect, add, reinstall, drain or remove a machine
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Temporarily admit declared machines without a key check
    #[command(subcommand)]
    Admission(admission::AdmissionCommand),
    /// Temporarily let unknown machines boot, so you can add them
    #[command(subcommand)]
    Discovery(discovery::DiscoveryCommand),
    /// Download and verify k3s and Kata
    Fetch(fetch::FetchArgs),
    /// Build and list boot images and node images
    #[command(subcommand)]
    Image(image::ImageCommand),
    /// Log in to private container registries
    #[command(subcommand)]
    Registry(registry::RegistryCommand),
    /// Inspect, stop, start or recover the cluster
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Write a backup of the provisioner to a file
    Backup(backup::BackupArgs),
    /// Restore the provisioner on this host from the nodes' backup
    Restore(restore::RestoreArgs),
    /// Rotate the provisioner's online key
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Print the version
    Version,
}

pub fn run(cli: Cli) -> Result<(), Failure> {
    let Cli { common, command } = cli;
    match command {
        Command::Up(args) => up::run(&common, &args),
        Command::Init(args) => init::run(&common, &args),
        Command::Check(args) => check::run(&common, &args),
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
        Command::Version => Ok(print::out(&Cli::command().render_version())?),
    }
}

fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

fn now_unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
