//! Generates the keys, the store and the first operator of a new cluster.

use super::first_file::FirstFileArgs;
use super::teardown::clear_destroyed_cluster;
use crate::cli::clients::{credential, lan, new_runtime};
use crate::cli::clock::now_unix_ms;
use crate::cli::terminal::ask::question;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config::checked::Config;
use crate::recovery::backup::find;
use crate::store::founding::{create, is_free};
use crate::store::keys::{read_key, read_trust};
use crate::store::rows::OPERATORS;
use crate::store::state_dir::StateDir;
use crate::store::{Read, Store};
use anyhow::Context;
use clap::Args;
use clap::builder::BoolishValueParser;
use muster_protocol::ids::Mac;
use muster_protocol::keys::SecretKey;
use muster_protocol::roster::Operator;
use muster_protocol::signed::Trust;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Generate keys even if cluster.toml may describe a cluster that runs on this LAN
    #[arg(long, env = "MUSTER_NEW_CLUSTER", value_parser = BoolishValueParser::new())]
    new_cluster: bool,
    #[command(flatten)]
    pub(crate) first_file: FirstFileArgs,
}

/// Generates the keys, or finishes what an interrupted command began. Returns the operator's key.
pub(crate) fn generate_keys(
    config: &Config,
    state: &StateDir,
    args: &InitArgs,
) -> Result<(SecretKey, Trust), Failure> {
    clear_destroyed_cluster(state, config.name.as_str())?;
    let folder = credential::folder(config.name.as_str())?;
    let (key, trust) = match find_interrupted_keys(state, &folder)? {
        Some(made) => made,
        None => create_keys(config, state, &folder, args)?,
    };
    credential::add_trust(&folder, &trust, &format!("127.0.0.1:{}", config.provisioner.api_port))?;
    Ok((key, trust))
}

/// What an earlier `muster init` has made, if it was killed before it wrote this operator's trust file.
fn find_interrupted_keys(state: &StateDir, folder: &Path) -> Result<Option<(SecretKey, Trust)>, Failure> {
    let path = folder.join("operator.key");
    if folder.join("trust").exists() || !path.exists() || !state.trust().exists() {
        return Ok(None);
    }
    let key = read_key(&path)?;
    let operators = Store::open(&state.store())?.view()?.get(OPERATORS, "operators")?.unwrap_or_default();
    let is_operator = operators.iter().any(|operator| operator.key == key.public());
    Ok(if is_operator { Some((key, read_trust(&state.trust())?)) } else { None })
}

fn create_keys(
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
    let nodes = find::ask(&lan::with_broadcasts(&declared))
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
    if let Some(other) = new_runtime()?.block_on(name_unrelated_cluster(config, nodes.keys().copied())) {
        print::note(&format!(
            "warning: the cluster `{}` also runs on this LAN, and the new keys cannot manage it \
             (hint: if its provisioner is lost, see `muster restore` in docs/disaster-recovery.md)",
            print::clean(&other)
        ));
        return Ok(());
    }
    print::note(&format!(
        "A node of an existing cluster answers at {first}. New keys cannot manage that cluster."
    ));
    if question("Create a second cluster on this LAN?", &hint).yes_or_no(false)? {
        return Ok(());
    }
    Err(Code::Failed.because(format!("a cluster runs on this LAN, so no keys were generated\nhint: {hint}")))
}

/// The name of a running cluster, if every node is known to belong to another cluster than this file describes.
async fn name_unrelated_cluster(config: &Config, nodes: impl Iterator<Item = IpAddr>) -> Option<String> {
    let mut other = None;
    for node in nodes {
        let name = find::fetch_cluster_name(node).await?;
        // A worker need not have a declared address. The download has put its MAC address into the ARP cache.
        let arp_cache = std::fs::read_to_string("/proc/net/arp").ok()?;
        if name == config.name.as_str() || find_macs(&arp_cache, node).any(|mac| config.declares(&mac)) {
            return None;
        }
        other = Some(name);
    }
    other
}

/// The columns are address, hardware type, flags and MAC address.
fn find_macs(arp_cache: &str, address: IpAddr) -> impl Iterator<Item = Mac> {
    arp_cache.lines().filter_map(move |line| {
        let mut columns = line.split_whitespace();
        let is_wanted = columns.next()?.parse() == Ok(address);
        columns.nth(2).filter(|_| is_wanted)?.parse().ok()
    })
}
