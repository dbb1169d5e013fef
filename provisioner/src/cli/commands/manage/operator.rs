//! `muster operator`: gives colleagues their own keys, and revokes them.

/// The file that a new operator gets.
mod key_file;

use crate::api::operators::{AddOperator, OperatorList, OperatorPart, RemoveOperator, parse_operator_name};
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::clock::pause;
use crate::cli::options::{Common, Output};
use crate::cli::terminal::confirm::confirm;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::store::founding::random;
use crate::{config, doctor};
use clap::{Args, Subcommand};
use key_file::OperatorFile;
use muster_protocol::capability::Capability;
use muster_protocol::keys::SecretKey;
use muster_protocol::roster::Access;
use muster_protocol::wire;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// A running node gets the roster with one report, and confirms it with the next.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(20);

const OTHER_CREDENTIALS: &str = "\
They may still hold:
  - a kubeconfig. k3s cannot revoke it, so it works for up to a year; only a new cluster ends it sooner
  - an SSH key. Delete it from [ssh] in cluster.toml and run muster apply; also check adopted machines and this host
  - access to the agent of a node that was removed without --erase, if it is switched on
  - the files of operators that they have added (muster operator list)
  - what they could read: Kubernetes' Secrets, registry passwords and the webhook's URL";

#[derive(Debug, Subcommand)]
pub(crate) enum OperatorCommand {
    /// Create a key for a colleague, and write it to a file
    Add(AddOperatorArgs),
    /// Install such a file on this host
    Import {
        /// The file from `muster operator add`
        file: PathBuf,
    },
    /// List the administrators and readers
    List {
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Revoke an operator's key at once
    Remove {
        /// The operator's name, or the key's fingerprint
        name: String,
        /// Do not ask for confirmation before removing your own key
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct AddOperatorArgs {
    /// The name that events show
    #[arg(value_parser = parse_operator_name)]
    name: String,
    /// Allow only `muster status` and `muster ui`
    #[arg(long)]
    read_only: bool,
    /// Where to write the key [default: CLUSTER-NAME.operator]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

pub(crate) fn run(common: &Common, command: &OperatorCommand) -> Result<(), Failure> {
    match command {
        OperatorCommand::Add(args) => add_operator(common, args),
        OperatorCommand::Import { file } => key_file::import_file(common, file),
        OperatorCommand::List { output } => show_operators(&mut Client::new(common)?, *output),
        OperatorCommand::Remove { name, yes } => remove_operator(&mut Client::new(common)?, name, *yes),
    }
}

fn fetch_operators(client: &mut Client) -> Result<OperatorList, Failure> {
    client.get_unless_too_old(routes::OPERATORS, "manage operators")
}

fn add_operator(common: &Common, args: &AddOperatorArgs) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    fetch_operators(&mut client)?;
    let machines = client.get(routes::STATUS)?.machines;
    let name = &args.name;
    let access = if args.read_only { Access::Reader } else { Access::Administrator };
    let trust = client.credential().trust.clone();
    let path = args.file.clone().unwrap_or_else(|| format!("{}-{name}.operator", trust.cluster_name).into());
    let file = OperatorFile {
        seed: random()?,
        trust: wire::encode(&trust),
        roster: client.download(routes::ROSTER)?,
        server: find_public_address(common, &client),
    };
    // The file comes first, so that no administrator exists whose key nobody has.
    file.create(&path)?;
    let key = SecretKey::from_seed(file.seed).public();
    if let Err(failure) = client.call(routes::ADD_OPERATOR, &AddOperator { name: name.clone(), key, access })
    {
        match failure.is_transient() {
            true => print::note(&format!(
                "{} is valid only if muster operator list shows {name}.",
                path.display()
            )),
            false => std::fs::remove_file(&path)?,
        }
        return Err(failure);
    }
    print::out(&format!("{}\n", path.display()))?;
    print::note(&format!(
        "Added the {access} {name} with key {}. The file contains that key: pass it on privately, and delete your copy.\n\
         On their host: muster operator import {}{}",
        key.fingerprint(),
        path.file_name().unwrap_or_default().display(),
        if file.server.is_some() { "" } else { " --server ADDRESS" }
    ));
    for machine in machines.iter().filter(|it| args.read_only && it.agent_lacks(Capability::Readers)) {
        print::note(&format!(
            "warning: the agent of {} is too old for readers, who see it as silent while the provisioner is down \
             (hint: docs/upgrade.md shows how to update it)",
            machine.name
        ));
    }
    Ok(())
}

/// The provisioner's address as another host must use it.
fn find_public_address(common: &Common, client: &Client) -> Option<String> {
    if !client.at().ip().is_loopback() {
        return Some(client.at().to_string());
    }
    let config = config::load(&config::find(common.config.as_deref()).ok()?).ok()?;
    let own = doctor::own_addresses(&config).into_iter().next()?;
    Some(format!("{}:{}", own.address, client.at().port()))
}

fn show_operators(client: &mut Client, output: Output) -> Result<(), Failure> {
    let list = fetch_operators(client)?;
    if output == Output::Json {
        return Ok(print::json(&list)?);
    }
    print::out(&print::operators(&list.operators, client.credential().key.public().fingerprint()))?;
    if let Some(warning) = describe_unaware_nodes(&list) {
        print::note(&format!("warning: {warning}"));
    }
    Ok(())
}

fn remove_operator(client: &mut Client, name: &str, yes: bool) -> Result<(), Failure> {
    let operators = fetch_operators(client)?.operators;
    let OperatorPart { name, key, access } = find_operator(&operators, name)?;
    let is_own = *key == client.credential().key.public().fingerprint();
    if is_own && operators.iter().any(|other| other.access == Access::Administrator && other.key != *key) {
        print::note("This is your own key. Afterwards, only another administrator can let you in again.");
        confirm(yes)?;
    }
    let mut list = client.call(routes::REMOVE_OPERATOR, &RemoveOperator { key: *key })?;
    print::note(&format!("Removed the {access} {name}. The provisioner refuses key {key} from now on."));
    print::note(match access {
        Access::Administrator => OTHER_CREDENTIALS,
        Access::Reader => "A kubeconfig or an SSH key that somebody has given them still works.",
    });
    let began = Instant::now();
    while !is_own && !list.unaware_nodes.is_empty() && began.elapsed() < CONFIRMATION_TIMEOUT {
        pause();
        list = fetch_operators(client).unwrap_or(list);
    }
    describe_unaware_nodes(&list).map_or(Ok(()), |warning| Err(Code::Findings.because(warning)))
}

/// A restore adds an operator under the user's login name, so two can have the same name.
fn find_operator<'a>(operators: &'a [OperatorPart], name: &str) -> Result<&'a OperatorPart, Failure> {
    let key = name.parse().ok();
    let mut matching = operators.iter().filter(|it| it.name == name || Some(it.key) == key);
    match (matching.next(), matching.next()) {
        (Some(operator), None) => Ok(operator),
        (None, _) => {
            Err(Code::NotFound.because(format!("there is no operator `{name}`\nhint: muster operator list")))
        }
        (Some(_), Some(_)) => Err(Code::Usage.because(format!(
            "several operators are called `{name}`\nhint: name a key from muster operator list instead"
        ))),
    }
}

fn describe_unaware_nodes(list: &OperatorList) -> Option<String> {
    let names: Vec<&str> = list.unaware_nodes.iter().map(|node| node.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "these nodes have not confirmed the last removal, and may still accept that key: {}\n\
             hint: each learns of it when it reaches the provisioner; muster operator list shows which are left",
            names.join(", ")
        )
    })
}
