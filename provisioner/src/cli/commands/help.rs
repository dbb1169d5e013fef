//! Parses the command line, and lays out `muster --help`. clap cannot group subcommands, so the list is built here.

use super::Cli;
use crate::cli::options::find_manual;
use clap::{CommandFactory, FromArgMatches};

const GROUPS: &[(&str, &[&str])] = &[
    ("Get started", &["up", "kubeconfig", "verify"]),
    ("Inspect", &["status", "ui", "plan", "inventory"]),
    (
        "Manage",
        &[
            "apply", "upgrade", "rollout", "config", "node", "adopt", "cluster", "alerts", "registry",
            "operator",
        ],
    ),
    (
        "Set up step by step",
        &["init", "check", "fetch", "image", "doctor", "serve", "discovery", "admission"],
    ),
    ("Back up and recover", &["backup", "restore", "key"]),
    ("Other", &["support-bundle", "version"]),
];

pub(crate) const EXAMPLES: &str = "\
Examples:
  muster up                        Install a cluster, or add machines to it
  muster status --watch            Follow the progress
  muster apply --plan              Preview your changes to cluster.toml
  muster node explain mini-pc-1    Find out why a machine does not boot
  muster help node reinstall       Show the help of a command";

/// Exits after printing the help, the version or a usage error. Without arguments, it prints the help.
pub fn parse_arguments() -> Cli {
    let mut args: Vec<_> = std::env::args_os().collect();
    if args.len() == 1 {
        args.push("--help".into());
    }
    Cli::from_arg_matches(&command().get_matches_from(args)).unwrap_or_else(|error| error.exit())
}

fn command() -> clap::Command {
    let command = Cli::command();
    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        template.push_str(&format!("\n{heading}:\n"));
        for name in *names {
            let about = command.find_subcommand(name).and_then(clap::Command::get_about);
            template
                .push_str(&format!("  {name:<16}{}\n", about.map(ToString::to_string).unwrap_or_default()));
        }
    }
    template.push_str(&format!("\nThe manual is in {}.\n", find_manual()));
    command.help_template(template + "\nGlobal options:\n{options}{after-help}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group_and_fits_a_line() {
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        let cli = Cli::command();
        let mut all: Vec<&str> = cli.get_subcommands().map(clap::Command::get_name).collect();
        grouped.sort_unstable();
        all.sort_unstable();
        assert_eq!(grouped, all);
        let help = command().term_width(80).render_help().to_string();
        let (commands, _) = help.split_once("Global options:").unwrap();
        assert!(commands.lines().all(|line| line.len() <= 80), "{help}");
    }

    #[test]
    fn the_examples_are_accepted() {
        for example in EXAMPLES.lines().skip(1) {
            let words = example.trim().split("  ").next().unwrap().split(' ');
            let error = command().try_get_matches_from(words).err();
            assert!(error.is_none_or(|error| error.exit_code() == 0), "{example}");
        }
    }
}
