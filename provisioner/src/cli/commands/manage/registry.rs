//! `muster registry login`: encrypts the password of a private registry for every node.
//!
//! The provisioner gets only the encrypted copies. A node that is admitted later gets its own from a server.

use crate::api::registry::SetLogin;
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::options::Common;
use crate::cli::terminal::ask::read_hidden_line;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config::text;
use crate::store::founding::random;
use anyhow::{Context, bail, ensure};
use clap::Subcommand;
use muster_protocol::ids::Role;
use muster_protocol::registry::{Login, LoginId};
use std::io::{IsTerminal, Read};
use zeroize::Zeroizing;

/// Tokens of registries are long, but not that long.
const MAX_BYTES: u64 = 16 << 10;

#[derive(Debug, Subcommand)]
pub(crate) enum RegistryCommand {
    /// Enter the password or token for a registry's `username` in cluster.toml; it can also come from stdin
    Login {
        /// The registry, as in cluster.toml
        host: String,
    },
}

pub(crate) fn run(common: &Common, command: &RegistryCommand) -> Result<(), Failure> {
    let RegistryCommand::Login { host } = command;
    let mut client = Client::new(common)?;
    let registries = client.get(routes::REGISTRIES)?;
    let Some(registry) = registries.into_iter().find(|registry| registry.host == *host) else {
        return Err(Code::NotFound.because(format!("the applied cluster.toml has no user for the registry `{host}`\nhint: write [registries.\"{host}\"] with `username = \"...\"`, then run muster apply")));
    };
    let (roster, credential) = (client.roster()?, client.credential());
    if !roster.nodes.iter().any(|node| node.role == Role::Server) {
        return Err(Code::Failed.because("no server is admitted yet, and only servers can pass the password on to later nodes\nhint: run this again when `muster status` shows that a server is installing"));
    }
    let login = Login {
        id: LoginId(random()?),
        host: registry.host,
        username: registry.username,
        password: password(host)?,
    };
    let rng = &mut rand_core::UnwrapErr(getrandom::SysRng);
    let (cluster, key) = (credential.trust.cluster, &credential.key);
    let logins = roster.nodes.iter().map(|node| login.seal(cluster, key, &node.key, rng));
    let ask = SetLogin {
        host: login.host.clone(),
        username: login.username.clone(),
        id: login.id,
        logins: logins.collect::<Result<_, _>>()?,
    };
    client.call(routes::SET_LOGIN, &ask)?;
    print::note(&format!(
        "the nodes get the login for {host} now, and use it when k3s next starts\nmuster node reboot NAME restarts a node safely"
    ));
    Ok(())
}

/// Asks for the password, or reads it from a pipe.
fn password(host: &str) -> Result<String, Failure> {
    let stdin = std::io::stdin();
    let mut typed = Zeroizing::new(Vec::new());
    if stdin.is_terminal() {
        typed = read_hidden_line(&format!("Password or token for {host}"))?;
    } else {
        stdin.take(MAX_BYTES).read_to_end(&mut typed)?;
    }
    let (password, note) = checked(&typed).map_err(|error| Failure::new(Code::Usage, error))?;
    note.into_iter().for_each(print::note);
    Ok(password)
}

/// The password in what was typed, pasted or saved in a file, and a note if it looks wrong.
pub(crate) fn checked(typed: &[u8]) -> anyhow::Result<(String, Option<&'static str>)> {
    let text = Zeroizing::new(text::decode(typed).context("invalid password")?);
    let password = text.trim_end_matches(['\r', '\n']);
    ensure!(
        !password.is_empty() && !password.contains(['\r', '\n', '\t']),
        "invalid password: it is empty, or has a tab or more than one line"
    );
    ensure!(typed.len() < MAX_BYTES as usize, "invalid password: it is too long");
    if let Some(c) = text::invisible(password) {
        bail!("the password has an invisible character, {c}\nhint: copy it from another place, or type it");
    }
    let is_quoted = |quote| password.len() > 1 && password.starts_with(quote) && password.ends_with(quote);
    let note = if password.trim() != password {
        Some("note: the password begins or ends with a space, which is sent to the registry too")
    } else if is_quoted('"') || is_quoted('\'') {
        Some("note: the password is in quotes, which are sent to the registry too")
    } else {
        None
    };
    Ok((password.to_owned(), note))
}
