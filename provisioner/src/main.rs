//! Runs the `muster` command, and turns an error into a message and an exit code.

use muster::cli::{parse_arguments, run};
use std::process::ExitCode;

fn main() -> ExitCode {
    match run(parse_arguments()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
