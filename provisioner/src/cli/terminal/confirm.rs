//! Asks the operator to confirm a command: with yes or no, or with the cluster's name if data may be lost.

use super::exit::{Code, Failure};
use super::print;
use clap::Args;
use std::io::IsTerminal;

/// Asks yes or no, unless `--yes` was given.
pub(crate) fn confirm(yes: bool) -> Result<(), Failure> {
    if yes || ask_yes_or_no("Continue?")? {
        return Ok(());
    }
    Err(Code::Usage.because("not confirmed\nhint: --yes confirms without a prompt"))
}

/// Asks a question whose default is no.
pub(crate) fn ask_yes_or_no(question: &str) -> Result<bool, Failure> {
    Ok(matches!(&*print::answer(&format!("{question} [y/N] "))?.to_lowercase(), "y" | "yes"))
}

#[derive(Debug, Args)]
pub(crate) struct Confirm {
    /// The cluster's name, to confirm the command
    #[arg(long, value_name = "CLUSTER")]
    confirm: Option<String>,
}

impl Confirm {
    pub(crate) fn is_given(&self) -> bool {
        self.confirm.is_some()
    }

    pub(crate) fn will_ask(&self) -> bool {
        self.confirm.is_none() && std::io::stdin().is_terminal()
    }
}

/// Checks the cluster's name, which is given by option or typed.
pub(crate) fn confirm_by_name(cluster_name: &str, confirm: &Confirm) -> Result<(), Failure> {
    let typed = match &confirm.confirm {
        Some(typed) => typed.clone(),
        None => print::answer("a mistake here can lose data; type the cluster's name to continue: ")?,
    };
    if typed == cluster_name {
        return Ok(());
    }
    Err(Code::Usage.because("not confirmed\nhint: --confirm CLUSTER confirms without a prompt"))
}
