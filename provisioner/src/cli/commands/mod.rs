//! The commands, in one directory for each group of `muster --help`. No command calls another.

pub(crate) mod help;
pub(crate) mod inspect;
pub(crate) mod manage;
pub(crate) mod recover;
pub(crate) mod setup;
pub(crate) mod start;
pub(crate) mod support_bundle;

use crate::cli::operations::adoption::AdoptArgs;
use crate::cli::operations::cluster_keys::InitArgs;
use crate::cli::operations::install_plans::{PlanArgs, show_plans};
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use clap::{CommandFactory, Parser, Subcommand};
use inspect::{inventory, status, ui};
use manage::{adopt, alerts, applied_config, apply, cluster, node, operator, registry, rollout, upgrade};
use recover::{backup, key, restore};
use setup::{admission, check, discovery, doctor, fetch, image, init, serve};
use start::{kubeconfig, up, verify};

/// Turns bare machines into a k3s cluster.
#[derive(Debug, Parser)]
#[command(name = "muster", version, after_help = help::EXAMPLES)]
pub struct Cli {
    #[command(flatten)]
    common: Common,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Install a cluster or add machines, guided step by step
    Up(up::UpArgs),
    /// Generate a new cluster's keys, and cluster.toml if missing
    Init(InitArgs),
    /// Validate cluster.toml
    Check(check::CheckArgs),
    /// Check this host and its network before the first boot
    Doctor(doctor::DoctorArgs),
    /// Run the provisioner in the foreground
    Serve,
    /// Apply changes to cluster.toml, or roll out an OS update
    Apply(apply::ApplyArgs),
    /// Find and install updates of k3s, Kata and the OS
    Upgrade(upgrade::UpgradeArgs),
    /// Pause, resume or retry what goes to one node at a time
    #[command(subcommand)]
    Rollout(rollout::RolloutCommand),
    /// Print the applied cluster.toml, or update your copy of it
    #[command(subcommand)]
    Config(applied_config::ConfigCommand),
    /// Show the state of every machine
    Status(status::StatusArgs),
    /// Show the cluster's status in your browser
    Ui(ui::UiArgs),
    /// Collect logs and diagnostics, without secrets
    SupportBundle(support_bundle::BundleArgs),
    /// Add the cluster to your kubeconfig
    Kubeconfig(kubeconfig::KubeconfigArgs),
    /// Test pods, DNS, networking, Services, Kata, GPUs and CUDA
    Verify(verify::VerifyArgs),
    /// Print an Ansible inventory
    Inventory(inventory::InventoryArgs),
    /// Show each machine's disks, their plan IDs, and its next step
    Plan(PlanArgs),
    /// Add a machine over SSH, keeping its OS (DGX OS, Ubuntu, ...)
    Adopt(AdoptArgs),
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
    /// Send alerts to Slack or Discord
    #[command(subcommand)]
    Alerts(alerts::AlertsCommand),
    /// Log in to private container registries
    #[command(subcommand)]
    Registry(registry::RegistryCommand),
    /// Add, list or remove the people who may use the cluster
    #[command(subcommand)]
    Operator(operator::OperatorCommand),
    /// Inspect, grow, stop, start, recover or destroy the cluster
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
        Command::Upgrade(args) => upgrade::run(&common, &args),
        Command::Rollout(args) => rollout::run(&common, &args),
        Command::Config(args) => applied_config::run(&common, &args),
        Command::Status(args) => status::run(&common, &args),
        Command::Ui(args) => ui::run(&common, &args),
        Command::SupportBundle(args) => support_bundle::run(&common, &args),
        Command::Kubeconfig(args) => kubeconfig::run(&common, &args),
        Command::Verify(args) => verify::run(&common, &args),
        Command::Inventory(args) => inventory::run(&common, &args),
        Command::Plan(args) => show_plans(&common, &args),
        Command::Adopt(args) => adopt::run(&common, &args),
        Command::Node(args) => node::run(&common, &args),
        Command::Admission(args) => admission::run(&common, &args),
        Command::Discovery(args) => discovery::run(&common, &args),
        Command::Fetch(args) => fetch::run(&common, &args),
        Command::Image(args) => image::run(&common, &args),
        Command::Alerts(args) => alerts::run(&common, &args),
        Command::Registry(args) => registry::run(&common, &args),
        Command::Operator(args) => operator::run(&common, &args),
        Command::Cluster(args) => cluster::run(&common, &args),
        Command::Backup(args) => backup::run(&common, &args),
        Command::Restore(args) => restore::run(&common, &args),
        Command::Key(args) => key::run(&common, &args),
        Command::Version => Ok(print::out(&Cli::command().render_version())?),
    }
}
