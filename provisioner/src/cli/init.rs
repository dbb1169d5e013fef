//! `muster init`: makes the keys, the store and the first operator of a new cluster.

use super::ask::{has_terminal, question};
use super::exit::{Code, Failure};
use super::first_file::{FirstFileArgs, find_or_write};
use super::{Common, cluster_restore, credential, now_unix_ms, print};
use crate::config;
use crate::config::checked::Config;
use crate::doctor::{Finding, check_user, judge_clock};
use crate::recovery::backup::find;
use crate::store::founding::{create, is_free};
use crate::store::keys::{read_key, read_trust};
use crate::store::rows::OPERATORS;
use crate::store::state_dir::StateDir;
use crate::store::{Read, Store};
use anyhow::Context;
use clap::Args;
use clap::builder::BoolishValueParser;
use muster_protocol::keys::SecretKey;
use muster_protocol::roster::Operator;
use muster_protocol::signed::Trust;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// Generate keys even if nodes of an existing cluster run on this LAN
    #[arg(long, env = "MUSTER_NEW_CLUSTER", value_parser = BoolishValueParser::new())]
    new_cluster: bool,
    #[command(flatten)]
    pub(super) first_file: FirstFileArgs,
}

pub(super) fn run(common: &Common, args: &InitArgs) -> Result<(), Failure> {
    let file = find_or_write(common, &args.first_file, !has_terminal())?;
    let (config, state) = (config::load_new(&file)?, StateDir::new(&common.state));
    let (key, trust) = generate(&config, &state, args)?;
    let folder = credential::folder(config.name.as_str())?;
    print::note(&format!("generated the keys and the ID of cluster `{}`:", config.name));
    print::out(&format!("{}\n", trust.cluster))?;
    print::note(&format!(
        "  state      {state}
  your key   {folder} (fingerprint {print})

move these two keys to a safe place offline; Muster does not need them to run:
  {root}      lets you replace a lost or stolen online key (muster key rotate)
  {recovery}  decrypts the backups (muster restore)

next: `muster up` does the rest. Or run its steps yourself:
  muster fetch                      (k3s and Kata)
  muster image build                (boot images and node images)
  muster doctor
  systemctl enable --now muster     (or: muster serve)
  muster discovery open             (then: muster node add)",
        state = state.path().display(),
        folder = folder.display(),
        print = key.public().fingerprint(),
        root = state.key("root").display(),
        recovery = state.key("recovery").display(),
    ));
    if let Some(Finding { what, next: Some(next), .. }) = check_user(&config) {
        print::note(&format!("\nWARNING: {what}. Before you start it: {next}"));
    }
    let synchronised = muster_identity::clock::is_synchronised();
    if let Some(next) = judge_clock(config.provisioner.clock, synchronised).next {
        // This is no error, because the clock is often right without NTP, for example in a container.
        print::note(&format!(
            "
WARNING: the clock of this machine is not synchronised by NTP. It reads {now} UTC.
If the real time is earlier, k3s will not start in this cluster. Then, before the first machine boots:
  correct the clock ({next})
  remove {state} and {folder}
  run `muster init` again",
            now = print::date(trust.build_epoch * 1000),
            state = state.path().display(),
            folder = folder.display(),
        ));
    }
    Ok(())
}

/// Generates the keys, or finishes what an interrupted command began. Returns the operator's key.
pub(super) fn generate(
    config: &Config,
    state: &StateDir,
    args: &InitArgs,
) -> Result<(SecretKey, Trust), Failure> {
    let folder = credential::folder(config.name.as_str())?;
    let (key, trust) = match interrupted(state, &folder)? {
        Some(made) => made,
        None => make(config, state, &folder, args)?,
    };
    credential::add_trust(&folder, &trust, &format!("127.0.0.1:{}", config.provisioner.api_port))?;
    Ok((key, trust))
}

/// What an earlier `muster init` has made, if it was killed before it wrote this operator's trust file.
fn interrupted(state: &StateDir, folder: &Path) -> Result<Option<(SecretKey, Trust)>, Failure> {
    let path = folder.join("operator.key");
    if folder.join("trust").exists() || !path.exists() || !state.trust().exists() {
        return Ok(None);
    }
    let key = read_key(&path)?;
    let operators = Store::open(&state.store())?.view()?.get(OPERATORS, "operators")?.unwrap_or_default();
    let is_operator = operators.iter().any(|operator| operator.key == key.public());
    Ok(if is_operator { Some((key, read_trust(&state.trust())?)) } else { None })
}

fn make(
    config: &Config,
    state: &StateDir,
    folder: &Path,
    args: &InitArgs,
) -> Result<(SecretKey, Trust), Failure> {
    is_free(state)?;
    if folder.join("trust").exists() {
        return Err(Code::Failed.because(format!(
            "this host already has an operator credential for a cluster `{}`\nhint: `muster restore` makes this host its provisioner; move `{}` away only if that cluster no longer exists",
            config.name,
            folder.display()
        )));
    }
    if !args.new_cluster {
        check_for_running_nodes(config)?;
    }
    // The operator's key is written first, because nobody could control a cluster without one.
    let key = credential::key_or_new(folder)?;
    let operator = Operator { name: credential::person(), key: key.public() };
    Ok((key, create(state, config.name.as_str(), operator, now_unix_ms() / 1000)?))
}

/// A host that replaces a lost provisioner has no trace of the cluster, so only the nodes can tell. All interfaces are
/// queried, because `cluster.toml` may name one of the old host.
fn check_for_running_nodes(config: &Config) -> Result<(), Failure> {
    let declared: Vec<Ipv4Addr> =
        config.machines.iter().filter_map(|machine| Some(machine.address?.address)).collect();
    let nodes = find::ask(&cluster_restore::everybody(&declared))
        .context("cannot look for running nodes\nhint: --new-cluster skips this check")?;
    let Some(first) = nodes.keys().next() else { return Ok(()) };
    // The restore would keep a file that was written a moment ago, instead of the cluster's own.
    let preparation = if config.machines.is_empty() { "delete the new cluster.toml and " } else { "" };
    let hint = format!(
        "if its provisioner is lost, {preparation}run `muster restore --recovery-key FILE`; --new-cluster creates a separate cluster"
    );
    if let Some(address) = declared.iter().find(|address| nodes.contains_key(&IpAddr::V4(**address))) {
        return Err(Code::Failed.because(format!(
            "the declared machine at {address} is a node of an existing cluster, so no keys were generated\nhint: {hint}"
        )));
    }
    print::note(&format!(
        "A node of an existing cluster answers at {first}. New keys cannot manage that cluster."
    ));
    if question("Create a second cluster on this LAN?", &hint).yes_or_no(false)? {
        return Ok(());
    }
    Err(Code::Failed.because(format!("a cluster runs on this LAN, so no keys were generated\nhint: {hint}")))
}
