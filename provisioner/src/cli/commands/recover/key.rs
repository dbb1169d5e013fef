//! `muster key`: replaces the provisioner's online key.

use crate::cli::clients::credential::Credential;
use crate::cli::clock::now_unix_ms;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::recovery::renumber::renumber;
use crate::recovery::rotation;
use crate::store::keys::{read_offline_key, read_trust};
use crate::store::operators::{edit_operators, list_operators};
use crate::store::rows::OPERATORS;
use crate::store::state_dir::StateDir;
use crate::store::{Read, Store, events};
use clap::Subcommand;
use muster_protocol::roster::Access;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Replace the online key, for example after a provisioner was stolen; machines then reject the old key
    Rotate {
        /// The root key that `muster init` generated
        #[arg(long, value_name = "FILE")]
        root_key: PathBuf,
        /// Also revoke all operator keys except yours, in case one was stolen
        #[arg(long)]
        forget_other_operators: bool,
    },
}

pub(crate) fn run(common: &Common, command: &KeyCommand) -> Result<(), Failure> {
    let KeyCommand::Rotate { root_key, forget_other_operators } = command;
    let state = StateDir::new(&common.state);
    // This fails if a provisioner runs, because it uses the store. It would keep the old key.
    let store = Store::open(&state.store())?;
    let trust = read_trust(&state.trust())?;
    let root = read_offline_key(root_key)?;
    let mut operators = store.view()?.get(OPERATORS, "operators")?.unwrap_or_default();
    let before = list_operators(&store.view()?)?.len();
    let by = Credential::load(common).ok().map(|own| own.key.public().fingerprint());
    if *forget_other_operators {
        let own = Credential::load(common)?.key.public();
        operators.retain(|operator| operator.key == own);
        if operators.is_empty() {
            return Err(Code::Denied.because("your operator key does not belong to this cluster, so nobody could manage it afterwards\nhint: run this as the user who ran `muster restore` or `muster init`"));
        }
    }
    let now = now_unix_ms();
    let rotation = rotation::begin(&state, &trust, &root, root_key, now / 1000)?;
    let number = rotation.number;
    store.write(|tx| {
        tx.put(OPERATORS, "operators", &operators)?;
        if *forget_other_operators {
            edit_operators(tx, Access::Reader, Vec::clear)?;
        }
        renumber(tx, number)?;
        let what = format!("the online key was replaced (delegation {number})");
        events::note(tx, now, events::CLUSTER, what, by)
    })?;
    let after = list_operators(&store.view()?)?.len();
    // Done last, so that an interrupted rotation does not look complete.
    rotation.finish(&state)?;
    let forgotten = match before - after {
        // `muster restore` keeps an operator key that is on its host, which may be a copy of the stolen one.
        0 if *forget_other_operators => {
            "\nwarning: no operator key was revoked; if yours is a copy of the stolen one, see docs/disaster-recovery.md".into()
        }
        0 => String::new(),
        count => format!("\nother operator keys revoked: {count}"),
    };
    print::note(&format!(
        "the online key was replaced{forgotten}
take the root key offline again, then start `muster serve`: nodes reject the old key once they have contacted it"
    ));
    Ok(())
}
