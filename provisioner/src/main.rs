//! Runs the `muster` command, and turns an error into a message and an exit code.

use muster::cli::{help, run};
use std::process::ExitCode;

fn main() -> ExitCode {
    // Rust ignores SIGPIPE, so a closed pipe is reported as an error. `cli::exit` makes a success of it.
    match run(help::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
