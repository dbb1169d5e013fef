//! `muster up`: the whole first install, and adding machines to a running cluster.
//!
//! It calls what the single commands call. It keeps no state of its own: each step looks at `cluster.toml`, the state directory and
//! the provisioner to see what is missing. So it can be killed at any point and run again.

/// Writes the kubeconfig, and names the commands to try.
mod access;
/// Adopts the machines that keep their OS.
mod adopt;
/// Asks for a webhook, and installs the alerts.
mod alerts;
/// Names the machines whose network boot fails.
mod boot_problems;
/// Lists the machines that netboot, and adds those that the operator picks.
mod discover;
/// Admits, installs and adopts the declared machines, and waits until they are ready.
mod follow;
/// Builds NVIDIA's driver into the images, if `cluster.toml` asks for it.
mod nvidia;
/// Generates the keys, downloads, builds the images, and checks the host.
mod prepare;
/// Offers to reinstall or remove existing nodes.
mod repair;
/// Starts the provisioner.
mod service;
/// Adds the Ingress, and waits for the manifests.
mod workloads;

use crate::cli::operations::alerts::read_webhook_file;
use crate::cli::operations::cluster_keys::InitArgs;
use crate::cli::operations::first_file;
use crate::cli::operations::older_file::offer_update_on_provisioner;
use crate::cli::operations::teardown::refuse_during_teardown;
use crate::cli::operations::verification::verify_after_install;
use crate::cli::options::{Common, duration};
use crate::cli::terminal::ask::has_terminal;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::interrupt::explain_on_interrupt;
use crate::cli::terminal::print;
use crate::config;
use crate::config::checked::Config;
use crate::machines::ineffective;
use crate::store::state_dir::StateDir;
use clap::Args;
use std::path::PathBuf;

const VERIFY_TIMEOUT_S: u64 = 5 * 60;

#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    /// Use the options instead of asking for settings, and apply edits of cluster.toml; it never admits a machine or erases a disk
    #[arg(short, long)]
    yes: bool,
    /// Admit the first key of each machine in cluster.toml unchecked, as `muster admission open` does
    #[arg(long)]
    admit: bool,
    /// Continue although `muster doctor` finds problems
    #[arg(long)]
    no_doctor: bool,
    /// Do not run `muster verify` at the end
    #[arg(long)]
    no_verify: bool,
    /// Send alerts to the Slack or Discord webhook whose URL is in this file; - is stdin
    #[arg(long, value_name = "FILE")]
    webhook_file: Option<PathBuf>,
    /// Stop waiting for the machines after this time; they continue
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = duration::parse_wait)]
    timeout: u64,
    #[command(flatten)]
    init: InitArgs,
}

/// What the steps share.
struct Up<'a> {
    /// Its `config` is `file`.
    common: Common,
    args: &'a UpArgs,
    file: PathBuf,
    state: StateDir,
}

impl Up<'_> {
    fn config(&self) -> Result<Config, Failure> {
        Ok(config::load(&self.file)?)
    }
}

fn heading(title: &str) {
    print::note(&format!("\n==> {title}"));
}

pub(crate) fn run(common: &Common, args: &UpArgs) -> Result<(), Failure> {
    let _interrupt = explain_on_interrupt("nothing is lost\nhint: `muster up` continues from here".into());
    let webhook = args.webhook_file.as_deref().map(read_webhook_file).transpose()?;
    refuse_during_teardown(common)?;
    first_file::check_existing(common, &args.init.first_file, has_terminal() && !args.yes)?;
    let file = first_file::find_or_write(common, &args.init.first_file, args.yes)?;
    let (common, state) =
        (Common { config: Some(file.clone()), ..common.clone() }, StateDir::new(&common.state));
    let up = Up { common, args, file, state };
    up.check_first_workloads()?;
    up.yield_to_own_dhcp_server()?;
    up.generate_keys()?;
    offer_update_on_provisioner(&up.common, args.yes)?;
    up.add_declared_nvidia_driver()?;
    up.add_missing_artifacts()?;
    up.check_host()?;
    let mut client = up.start_provisioner()?;
    up.confirm_final_choices(&mut client)?;
    let mut offered = Vec::new();
    up.offer_repairs(&mut client, &mut offered)?;
    up.apply_edits(&mut client)?;
    up.add_ingress(&mut client);
    up.discover(&mut client)?;
    // The operator may have powered on a node with a new disk only now.
    up.offer_repairs(&mut client, &mut offered)?;
    up.choose_webhook(&mut client, webhook.as_ref())?;
    let not_ready = up.follow(&mut client)?;
    up.write_kubeconfig(&mut client)?;
    let manifests = up.wait_for_workloads(&mut client);
    let verified = if args.no_verify {
        Ok(())
    } else {
        heading("Checking the cluster with pods (muster verify)");
        verify_after_install(&up.common, VERIFY_TIMEOUT_S)
    };
    let alerts = up.install_alerts(&mut client).map_err(|failure| {
        // The error is shown now, because the cluster is usable and the closing lines follow.
        failure.say();
        failure
            .code
            .because("the alerts in the cluster do not work yet; see above\nhint: muster alerts enable")
    });
    let keys = up.state.offline_keys();
    if !keys.is_empty() {
        heading("Move these keys to a safe place offline");
        keys.iter().for_each(|key| print::note(&format!("  {}", key.display())));
        print::note("Muster runs without them. You need them if this host is lost or stolen.");
    }
    verified?;
    manifests?;
    if !not_ready.is_empty() {
        return Err(follow::not_ready(Code::Findings, &not_ready));
    }
    for warning in ineffective::warnings(&up.config()?) {
        print::note(&format!("warning: {warning}"));
    }
    up.print_closing_lines()?;
    alerts
}
