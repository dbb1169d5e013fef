//! `muster doctor`: checks whether this host and its LAN are ready for the first boot.

use crate::cli::operations::host_checks::{check_edits, check_host, format_report};
use crate::cli::options::{Common, Output};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config;
use crate::doctor::Level;
use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

/// Exits with 1 if there is a problem.
pub(crate) fn run(common: &Common, args: &DoctorArgs) -> Result<(), Failure> {
    let path = config::find(common.config.as_deref())?;
    let config = config::load(&path)?;
    let mut report = check_host(common, &config);
    // Not part of `report`, which support bundles contain: a refusal may quote a value of the file.
    if let Some(finding) = check_edits(common, &path, &config) {
        report.result = report.result.max(finding.result);
        report.checks.push(finding);
    }
    match args.output {
        Output::Json => print::json(&report)?,
        Output::Table => print::out(&format_report(&report))?,
    }
    match report.result {
        Level::Ok | Level::Warning => Ok(()),
        Level::Problem => Err(Failure { code: Code::Failed, error: None }),
    }
}
