//! `lab`: reads the command line, runs the command, and sets the exit code.

use clap::Parser;
use muster_lab::arguments::Asked;
use muster_lab::{cluster, faults, trial, up, waiting};
use netns::stop;
use std::process::ExitCode;

fn main() -> ExitCode {
    let asked = Asked::parse();
    // First, so that Ctrl-C always cleans up.
    if let Err(error) = stop::install() {
        eprintln!("lab: {error:#}");
        return ExitCode::FAILURE;
    }
    let done = match asked {
        Asked::Cluster(asked) if asked.reinstall.is_some() && asked.reinstall == asked.swap_disk => {
            eprintln!("lab: --reinstall and --swap-disk must name different machines");
            Ok(2)
        }
        Asked::Cluster(asked) => cluster::run(&asked).map(|well| u8::from(!well)),
        Asked::Faults(asked) => faults::run(&asked).map(|well| u8::from(!well)),
        Asked::Waiting { inputs, runs } => waiting::run(&inputs, runs).map(|()| 0),
        Asked::Up(asked) => up::run(&asked, &[]),
        Asked::Run { up, command } => up::run(&up, &command),
        Asked::Boot(asked) => trial::run(&asked).map(|()| 0),
    };
    match done {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("lab: {error:#}");
            ExitCode::FAILURE
        }
    }
}
