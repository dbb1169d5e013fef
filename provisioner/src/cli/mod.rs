//! The command line, in layers: a command parses its options, calls an operation or a client, and prints.
//! docs/commands.md describes all commands.

mod clients;
mod clock;
mod commands;
mod operations;
mod options;
#[cfg(test)]
mod saved_files;
mod terminal;

pub use commands::help::parse_arguments;
pub use commands::{Cli, run};
