//! `muster-agent k3s-gate`, which runs before every start of k3s (`ExecStartPre`).
//! If it fails, k3s does not start.
//!
//! It reads disk, record and grant and calls [`decide`]. If k3s may start, it saves the new record and writes
//! k3s's configuration, tokens and node password.

/// Archives old datastores.
mod archive;
#[cfg(test)]
mod combinations;
/// Writes k3s's `config.yaml`.
pub mod config;
/// The decision.
pub mod decide;
/// Checks the files in `config.yaml.d`.
mod dropin;
/// Writes k3s's environment variables.
pub(crate) mod environment;
/// Starts from a snapshot, after all servers are lost.
pub(crate) mod from_snapshot;
/// containerd's proxy and private CAs.
mod image_pulls;
/// Reads everything that the gate needs from the disk.
pub mod local;
/// The gate's own record, and the facts about k3s's datastore.
pub mod record;
/// Makes this server the only one, after the others are lost.
#[allow(clippy::print_stdout, clippy::print_stderr, reason = "a command at a terminal")]
pub mod recover;
/// Why k3s may not start.
pub mod refusal;
/// Logins and mirrors of container registries.
pub(crate) mod registries;
/// The command that resets etcd to one member.
mod reset;
/// Records restores from a snapshot, and retires data from before them.
pub mod restore;
#[cfg(test)]
pub(crate) mod testing;
/// The timers of `fast_failover`.
mod timers;

use crate::clock::unix_ms;
use crate::net::route::port_with;
use crate::node::data_disks;
use crate::node::k3s::gate::registries::Registries;
use crate::node::k3s::token::{Malformed, Token, token_hash};
use crate::node::k3s::token_store::{K3S_AGENT_TOKEN, K3S_TOKEN, TokenError, Tokens, system_rng};
use crate::node::k3s::{hold, unpacked};
use crate::node::probe::Prober;
use crate::node::probe::client::TlsSetupError;
use crate::state::{BOOT, CONTAINERD_CHANGED, K3S_REVERT_DUE, Root, StateError};
use anyhow::Context;
use local::LocalState;
use muster_protocol::names::is_plain_name;

use archive::archive;
use config::{AGENT_TOKEN, Datastore, TOKEN, TokenFiles, fall_back};
use decide::StartMode;
use dropin::no_drop_in;
use muster_protocol::etcd::{ClusterIdentity, GateRecord};
use muster_protocol::ids::{Digest, NodeName, Role};
use muster_protocol::sealed::Secret;
use muster_protocol::settings::FILES;
use muster_protocol::signed::VerifyError;
use record::GateState;
use refusal::GateRefusal;
use std::net::Ipv4Addr;
use std::path::PathBuf;

/// The node service writes the grant from the provisioner here.
pub const GRANT: &str = "/run/muster/grant";
/// The CA whose hash is in k3s's tokens.
const K3S_CA: &str = "/var/lib/rancher/k3s/server/tls/server-ca.crt";
const NODE_PASSWORD: &str = "/etc/rancher/node/password";

#[derive(Debug, thiserror::Error)]
pub enum GateError {
    #[error(transparent)]
    State(#[from] StateError),
    #[error(
        "k3s was stopped to reboot, power off, reinstall or remove this node\nhint: run muster status to see the progress"
    )]
    Held,
    #[error(
        "k3s cannot start while {0} is writable without its data disk\nhint: run muster status to see why"
    )]
    DataDisk(String),
    #[error("k3s cannot start")]
    Refused(#[from] GateRefusal),
    #[error("the grant in {GRANT} is not valid")]
    BadGrant(#[source] VerifyError),
    #[error("k3s cannot start without its token")]
    Token(#[from] TokenError),
    #[error("a server needs a static address\nhint: set `address` for {node} in cluster.toml")]
    NoAddress { node: NodeName },
    #[error(
        "none of the servers in the grant responded with the cluster's CA: {}\nhint: wait; k3s retries with the same grant",
        tried.join("; ")
    )]
    NoVoter { tried: Vec<String> },
    #[error(
        "`{key}` in {} would override the k3s gate\nhint: remove it; set roles, names and addresses in cluster.toml",
        path.display()
    )]
    DropIn { path: PathBuf, key: &'static str },
    #[error("joining requires a full token with the CA hash, but this token is only a password")]
    BareToken,
    #[error(
        "the clock is wrong: it says {now} (Unix time), but this image was built at {epoch}\nhint: wait until NTP or the provisioner has set the clock"
    )]
    Clock { now: u64, epoch: u64 },
    #[error("cannot connect to the other servers")]
    Ask(#[from] TlsSetupError),
    #[error("cannot start from the snapshot")]
    Restore(#[source] anyhow::Error),
}

impl GateError {
    /// Whether a new grant from the provisioner would help.
    pub(crate) fn wants_grant(&self) -> bool {
        matches!(self, Self::BadGrant(_)) || matches!(self, Self::Refused(refusal) if refusal.wants_grant())
    }
}

/// `muster-agent k3s-gate`.
pub async fn run_once(root: &Root) -> anyhow::Result<()> {
    // Before the settings are read, so that a revert in between still gets its restart.
    root.remove(K3S_REVERT_DUE)?;
    let local = LocalState::read_for_k3s(root).context("reading this node's files")?;
    let boot = root.boot(&root.path(BOOT)).context("reading the boot record")?;
    // The owner of an adopted machine sets its declared address, possibly after k3s has started.
    let is_declared = local.manifest.get().network.address.is_some();
    let address = boot
        .filter(|boot| !(boot.adopted && is_declared))
        .and_then(|boot| boot.address)
        .map(|cidr| cidr.address);
    Ok(pass(root, local, address, unix_ms() / 1000).await?)
}

/// `now` is the Unix time in seconds.
async fn pass(
    root: &Root,
    local: LocalState,
    worker_address: Option<Ipv4Addr>,
    now: u64,
) -> Result<(), GateError> {
    let epoch = local.trust.build_epoch;
    if now < epoch {
        return Err(GateError::Clock { now, epoch });
    }
    if hold::is_held(root) {
        return Err(GateError::Held);
    }
    local.is_in_its_machine()?;
    if let Some(mount) = data_disks::unprotected(root, local.manifest.get()) {
        return Err(GateError::DataDisk(mount.into()));
    }
    unpacked::set_aside_damaged(root);
    match local.manifest.get().role {
        Role::Server => server(root, local).await,
        Role::Worker => worker(root, &local, worker_address),
    }
}

async fn server(root: &Root, local: LocalState) -> Result<(), GateError> {
    let allowed = local.preview(root)?;
    let manifest = local.manifest.get();
    let address = local.address()?;
    let tokens = local.tokens(root);

    // Do everything that can fail before anything is written.
    let (datastore, server_token, agent_token) = match &allowed.mode {
        StartMode::Init { .. } => {
            tokens.make(local.saved.record == GateRecord::Fresh, &mut system_rng())?;
            (Datastore::Init, tokens.open(Secret::ServerToken)?, tokens.open(Secret::AgentToken)?)
        }
        StartMode::Join { identity, voters, .. } => {
            let token = tokens.open(Secret::ServerToken)?;
            let voter = first_fitting(root, identity, voters, &token).await?;
            (Datastore::Join(voter), token, tokens.open(Secret::AgentToken)?)
        }
        StartMode::Restore(from) => {
            from_snapshot::run(root, &local, from, &allowed.to_save).await.map_err(GateError::Restore)?;
            (Datastore::Resume(None), tokens.open(Secret::ServerToken)?, tokens.open(Secret::AgentToken)?)
        }
        StartMode::Resume => {
            let server = fall_back(&manifest.k3s.servers, &manifest.node, &allowed.to_save.peers);
            let (server_token, agent_token) = member_tokens(root, &tokens)?;
            (Datastore::Resume(server), server_token, agent_token)
        }
    };
    let yaml = config::server(&config::usable(manifest, root), address, datastore, &TokenFiles::below(root));

    // Move the data before saving the record. The other way round, a power cut in between would leave old
    // data with a new record.
    if let StartMode::Join { archive: true, .. } = allowed.mode {
        archive(root, allowed.to_save.fence)?;
    }
    if allowed.to_save != local.saved {
        allowed.to_save.save(root)?;
    }
    write_server(root, &local, &yaml, (&server_token, &agent_token))?;
    // A grant is good for one start. If k3s writes no WAL, the next start needs the grant from the
    // provisioner again.
    root.remove(GRANT)?;
    Ok(())
}

/// Writes what k3s needs to start as the member that is on the disk.
fn write_member(root: &Root, local: &LocalState, datastore: Datastore) -> Result<(), GateError> {
    let (server_token, agent_token) = member_tokens(root, &local.tokens(root))?;
    write_with(root, local, datastore, (&server_token, &agent_token))
}

fn write_with(
    root: &Root,
    local: &LocalState,
    datastore: Datastore,
    tokens: (&Token, &Token),
) -> Result<(), GateError> {
    let manifest = config::usable(local.manifest.get(), root);
    let yaml = config::server(&manifest, local.address()?, datastore, &TokenFiles::below(root));
    write_server(root, local, &yaml, tokens)
}

fn write_server(
    root: &Root,
    local: &LocalState,
    yaml: &str,
    (server_token, agent_token): (&Token, &Token),
) -> Result<(), GateError> {
    root.write(TOKEN, server_token.text().as_bytes(), 0o600)?;
    root.write(AGENT_TOKEN, agent_token.password().as_bytes(), 0o600)?;
    common(root, local, local.address().ok(), yaml)
}

fn worker(root: &Root, local: &LocalState, address: Option<Ipv4Addr>) -> Result<(), GateError> {
    no_drop_in(root)?;
    let manifest = local.manifest.get();
    let token = local.tokens(root).open(Secret::AgentToken)?;
    // The manifest may have an address that the node gets only at its next boot.
    let address = address.or(manifest.network.address.map(|cidr| cidr.address));
    let yaml = config::worker(&config::usable(manifest, root), address, &TokenFiles::below(root));
    // A worker's fence says after which restore its k3s has started.
    if !local.saved.started || restore::is_old(&local.saved, local.restored) {
        GateState { started: true, fence: local.restored, ..local.saved.clone() }.save(root)?;
    }
    root.write(TOKEN, token.text().as_bytes(), 0o600)?;
    common(root, local, address, &yaml)
}

/// k3s copies the kubelet's `config` here at each start, and keeps the copy when the option is removed.
const KUBELET_CONFIG_COPY: &str = "/var/lib/rancher/k3s/agent/etc/kubelet.conf.d/10-cli-config.conf";

fn common(root: &Root, local: &LocalState, address: Option<Ipv4Addr>, yaml: &str) -> Result<(), GateError> {
    // On `lo`, nobody else would reach the pods.
    let port = address.and_then(port_with).filter(|port| port.name != "lo");
    let flannel = port.map(|port| config::flannel(local.manifest.get(), &port.name)).unwrap_or_default();
    // The node password must stay the same after a reinstall. Otherwise k3s answers "Node password rejected".
    root.write_if_other(NODE_PASSWORD, local.key.node_password().as_bytes(), 0o600)?;
    for (name, text) in local.manifest.get().settings.files.iter().filter(|(name, _)| is_plain_name(name)) {
        root.write_if_other(&format!("{FILES}/{name}"), text.as_bytes(), 0o600)?;
    }
    config::write_config(root, &format!("{yaml}{flannel}"))?;
    for key in config::left_out(local.manifest.get()) {
        tracing::warn!(key, "ignoring a [k3s] extra setting that would prevent k3s from starting");
    }
    root.remove(KUBELET_CONFIG_COPY)?;
    timers::write_kubelet_drop_in(root, local.manifest.get())?;
    environment::write_environment(root, local)?;
    Registries::new(root, local).write()?;
    root.remove(CONTAINERD_CHANGED)?;
    Ok(())
}

/// The first granted voter that has the granted CA. The CA's hash must match our token.
async fn first_fitting(
    root: &Root,
    identity: &ClusterIdentity,
    voters: &[(NodeName, Ipv4Addr)],
    token: &Token,
) -> Result<Ipv4Addr, GateError> {
    let have = token.ca().ok_or(GateError::BareToken)?;
    let prober = Prober::new(root.clone())?;
    let mut tried = Vec::new();
    for (name, address) in voters {
        match prober.cacerts(*address).await {
            Ok(cacerts) if Digest::of(&cacerts) == identity.ca => {
                return match token_hash(&cacerts) {
                    Some(want) if want == have => Ok(*address),
                    Some(want) => Err(TokenError::OtherCa { have, want }.into()),
                    None => Err(TokenError::Malformed(Malformed).into()),
                };
            }
            Ok(cacerts) => tried.push(format!("{name} ({address}) has CA {}", Digest::of(&cacerts))),
            Err(why) => tried.push(format!("{name}: {why}")),
        }
    }
    Err(GateError::NoVoter { tried })
}

/// A member's tokens. k3s's own copy comes first, because `k3s token rotate` changes only that. Without a good copy,
/// the sealed token counts, and without that any copy.
fn member_tokens(root: &Root, tokens: &Tokens<'_>) -> Result<(Token, Token), TokenError> {
    let ca = root.read(K3S_CA).ok().flatten().and_then(|ca| token_hash(&ca));
    let one = |secret, path| {
        let copy = k3s_copy(root, path);
        match copy {
            // The copy of an earlier cluster has another CA, and one that was half written does not end with its line.
            Some((token, true)) if ca.is_some() && token.ca() == ca => Ok(token),
            copy => tokens.open(secret).or_else(|error| copy.map(|(token, _)| token).ok_or(error)),
        }
    };
    Ok((one(Secret::ServerToken, K3S_TOKEN)?, one(Secret::AgentToken, K3S_AGENT_TOKEN)?))
}

/// The token in a file of k3s, and whether the file is complete.
fn k3s_copy(root: &Root, path: &str) -> Option<(Token, bool)> {
    let bytes = zeroize::Zeroizing::new(root.read(path).ok()??);
    let token = Token::parse(std::str::from_utf8(&bytes).ok()?).ok()?;
    Some((token, bytes.ends_with(b"\n")))
}

#[cfg(test)]
pub(crate) mod tests;
