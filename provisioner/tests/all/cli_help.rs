//! Tests the help and the version of the real program.

use crate::support::home::BINARY;
use crate::support::text;
use std::process::Command;

fn stdout(args: &[&str]) -> String {
    let output = Command::new(BINARY).args(args).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
    text(&output.stdout)
}

#[test]
fn help_and_version_work_as_commands_too() {
    assert_eq!(stdout(&[]), stdout(&["--help"]));
    for help in [stdout(&[]), stdout(&["help"])] {
        assert!(
            ["\nGet started:\n", "\nGlobal options:\n", "\nExamples:\n"].iter().all(|it| help.contains(it)),
            "{help}"
        );
    }
    let status = stdout(&["help", "status"]);
    let (own, global) = status.split_once("Global options:").unwrap();
    assert!(own.contains("--watch") && !own.contains("--config") && global.contains("--config"), "{status}");
    assert_eq!(stdout(&["version"]), stdout(&["--version"]));
}

#[test]
fn commands_and_options_for_developers_are_hidden() {
    let help = stdout(&["image", "--help"]) + &stdout(&["image", "build", "--help"]);
    assert!(["  compose", "--stand-in"].iter().all(|it| !help.contains(it)), "{help}");
    assert!(help.contains("--any-version"), "hints and the docs name it");
    assert!(stdout(&["image", "compose", "--help"]).contains("--netboot"));
}
