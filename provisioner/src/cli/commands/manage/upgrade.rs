//! `muster upgrade`: finds updates of k3s, Kata and Debian, and installs them after one question.

/// Decides what to update. Pure.
mod proposal;
/// Prints and posts the proposal.
mod report;
/// Calls the work of `fetch`, `image build`, `apply` and `verify`.
mod steps;
/// Finds out what runs and what is available.
mod survey;

use crate::cli::clients::provisioner::Client;
use crate::cli::operations::downloads::MIRROR_VARIABLE;
use crate::cli::operations::older_file::{fetch_applied, offer_update};
use crate::cli::options::{Common, Output, duration};
use crate::cli::terminal::confirm::confirm;
use crate::cli::terminal::consent::confirm_current;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config;
use clap::Args;
use proposal::{UpdateState, propose_updates};
use steps::PlannedUpgrade;
use survey::{survey_cluster, survey_releases};

#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// Only report; exit with 6 if there are updates, and with 1 if something is unknown
    #[arg(long)]
    check: bool,
    /// Also post the report to the webhook of `muster alerts`, unless there is nothing new
    #[arg(long, requires = "check")]
    notify: bool,
    #[arg(short, long, value_enum, default_value = "table", requires = "check")]
    output: Output,
    /// Also take the next minor version of k3s, and the newest Kata that Muster knows
    #[arg(long)]
    minor: bool,
    /// Leave the nodes' OS as it is, and reboot nothing
    #[arg(long)]
    no_os: bool,
    /// Also evict pods that no controller will recreate
    #[arg(long, conflicts_with = "check")]
    force: bool,
    /// Do not ask for confirmation
    #[arg(short, long, conflicts_with = "check")]
    yes: bool,
    /// Ask this mirror instead of GitHub and update.k3s.io; it has the same paths
    #[arg(long, value_name = "URL", env = MIRROR_VARIABLE, hide_env_values = true)]
    mirror: Option<String>,
    /// Stop waiting for a rollout after this time; it continues: 90m, 4h [default: 40m for each node]
    #[arg(long, value_name = "TIME", conflicts_with = "check", value_parser = duration::parse_wait)]
    timeout: Option<u64>,
}

impl UpgradeArgs {
    fn mirror(&self) -> Option<String> {
        self.mirror.clone().filter(|url| !url.is_empty())
    }
}

pub(crate) fn run(common: &Common, args: &UpgradeArgs) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    let applied = config::parse("the applied cluster.toml", &fetch_applied(&mut client)?)?;
    if args.check {
        let available = survey_releases(common, args, &mut client, &applied)?;
        let proposal = propose_updates(&survey_cluster(&mut client, &applied)?, &available, args.minor);
        report::print_proposal(&proposal, args.output)?;
        if args.notify {
            report::post_proposal(&mut client, &proposal)?;
        }
        return match proposal.components().map(|(_, it)| it.state).max() {
            Some(UpdateState::Unknown) => Err(Failure { code: Code::Failed, error: None }),
            Some(UpdateState::Available) => Err(Failure::findings()),
            Some(UpdateState::UpToDate) | None => Ok(()),
        };
    }
    offer_update(common, args.yes)?;
    let path = config::find(common.config.as_deref())?;
    let available = survey_releases(common, args, &mut client, &applied)?;
    let gather = || PlannedUpgrade::gather(&mut client, &path, &available, args);
    let upgrade = confirm_current(gather, |upgrade, terms| {
        report::print_proposal(&upgrade.proposal, Output::Table)?;
        terms.print();
        confirm(args.yes || !upgrade.proposal.has_work())
    })?;
    let has_steps = upgrade.proposal.has_work() || upgrade.is_resumed;
    if has_steps {
        upgrade.carry_out(common, &mut client, args)?;
    }
    let left = upgrade.proposal.list_left_out();
    if left.is_empty() {
        print::note(if has_steps { "\nThe upgrade is complete." } else { "nothing to do" });
        return Ok(());
    }
    let code = if has_steps { Code::Findings } else { Code::Failed };
    Err(code.because(format!(
        "updates may be missing for {}\nhint: muster upgrade --check says why",
        left.join(", ")
    )))
}
