//! Writes the manual pages and the shell completion of `muster` for the Debian package. It is not a command of `muster`,
//! which would make the program larger.
//!
//! manuals DIR      DIR becomes /usr/share

use anyhow::Context;
use clap::CommandFactory;
use clap_complete::Shell;
use muster::cli::Cli;
use std::fs::{File, create_dir_all};
use std::path::PathBuf;

fn main() -> anyhow::Result<()> {
    let share = PathBuf::from(std::env::args_os().nth(1).context("usage: manuals DIR")?);
    let manuals = share.join("man/man1");
    create_dir_all(&manuals)?;
    clap_mangen::generate_to(Cli::command(), &manuals)?;
    for (shell, directory, file) in [
        (Shell::Bash, "bash-completion/completions", "muster"),
        (Shell::Zsh, "zsh/vendor-completions", "_muster"),
        (Shell::Fish, "fish/vendor_completions.d", "muster.fish"),
    ] {
        let directory = share.join(directory);
        create_dir_all(&directory)?;
        let mut file = File::create(directory.join(file))?;
        clap_complete::generate(shell, &mut Cli::command(), "muster", &mut file);
    }
    Ok(())
}
