//! The operator meets a `muster` that is a shell script.

use super::*;
use crate::login::write_script;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

/// Runs programs in a directory of this host.
#[derive(Clone)]
struct Directory(PathBuf);

impl Host for Directory {
    fn prepare(&self, program: &OsStr) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.0);
        command
    }
}

/// Follows the hints of a script with these `case` branches until it creates the file `ready`. The status hints at
/// `muster first`. Returns the outcome and the transcript.
fn follow_script(branches: &str, progress: Duration) -> (Result<Vec<String>, String>, String) {
    let dir = tempfile::tempdir().unwrap();
    let status = r"printf 'NAME STATE\na silent\n\na: silent\n  hint: muster first\n'";
    // The shell takes its first argument for a script, so there is one for each subcommand.
    for subcommand in ["status", "first", "second"] {
        let script =
            format!("[ \"$1\" = --help ] && exit\ncase {subcommand} in {branches} status) {status};; esac");
        write_script(&dir.path().join(subcommand), &script).unwrap();
    }
    let provisioner = Provisioner::new(dir.path().into(), &Directory(dir.path().into()), "/bin/sh".as_ref());
    let provisioner = provisioner.unwrap();
    let mut operator = Operator::new(&provisioner)
        .when_told("power it on", || std::fs::write(dir.path().join("ready"), "").unwrap());
    operator.timeouts = Timeouts { new_hint: Duration::ZERO, followed_hint: Duration::ZERO, progress };
    let outcome = operator.try_follow_hints("a", || dir.path().join("ready").exists());
    (outcome.map_err(|error| format!("{error:#}")), operator.transcript().into())
}

#[test]
fn hints_are_followed_from_the_status_through_commands_and_their_questions() {
    let branches = r#"first) echo 'next: muster second';;
        second) printf 'Type "erase sda" to erase it: '; read -r it; [ "$it" = 'erase sda' ] && echo power it on;;"#;
    let (outcome, transcript) = follow_script(branches, wait::LIMIT);
    assert_eq!(outcome.unwrap(), ["muster first", "muster second"]);
    assert!(
        transcript.contains("$ muster second\nType \"erase sda\" to erase it: erase sda\n"),
        "{transcript}"
    );
}

#[test]
fn a_refused_hint_fails_although_the_refusal_has_a_hint_that_works() {
    let branches = "first) echo 'hint: muster second'; exit 1;; second) touch ready;;";
    let error = follow_script(branches, wait::LIMIT).0.unwrap_err();
    assert!(error.starts_with("the hint `muster first` was refused"), "{error}");
}

#[test]
fn hints_that_lead_in_a_circle_fail() {
    for branches in [
        "first) echo nothing changes;;",
        "first) echo 'next: muster second';; second) echo 'next: muster first';;",
        "first) echo \"next: muster first --plan $$\";;",
    ] {
        let error = follow_script(branches, wait::LIMIT).0.unwrap_err();
        assert!(error.starts_with("the hints lead in a circle"), "{error}");
    }
}

#[test]
fn a_status_that_only_hints_at_displays_fails() {
    for display in ["status", "node show a"] {
        let branches = format!("status) echo 'a: joining (hint: run muster {display})';;");
        let error = follow_script(&branches, Duration::ZERO).0.unwrap_err();
        assert!(error.starts_with("no hint says how to go on with a"), "{error}");
    }
}

#[test]
fn a_question_without_an_obvious_answer_fails() {
    let error = follow_script("first) printf 'Fixed address: '; read -r it;;", wait::LIMIT).0.unwrap_err();
    assert!(error.contains("cannot answer `Fixed address: `"), "{error}");
}

#[test]
fn commands_are_told_from_the_prose_around_them() {
    let accepted =
        ["apply", "node remove a", "node reinstall a", "adopt a", "adopt a --ssh me@a", "node add"];
    let placeholders = [("USER@HOST".into(), "me@a".into())];
    for (hint, expected) in [
        ("muster node remove a, then muster apply again", &["muster node remove a", "muster apply"][..]),
        ("power it on; `muster node reinstall a` replaces it; muster apply", &["muster node reinstall a"]),
        ("muster apply; if it is dead, muster node remove a", &["muster node remove a"]),
        ("muster adopt a --ssh USER@HOST adds it again", &["muster adopt a --ssh me@a"]),
        ("muster node add NAME, or muster apply", &["muster apply"]),
        ("muster apply --misspelt", &["muster apply --misspelt"]),
        ("check the cable", &[]),
    ] {
        let is_accepted = |words: &[&str]| accepted.contains(&&*words.join(" "));
        assert_eq!(Hint(hint.into()).commands(&placeholders, &["is dead".into()], is_accepted), expected);
    }
}

#[test]
fn the_hints_for_other_nodes_are_ignored() {
    let screen = "waiting: 1\n  hint: general\nNAME STATE\npc-1 silent\npc-10 silent\n\n\
                  pc-10: silent\n  hint: other\npc-1: not\n    seen\n  hint: its\n    own\n";
    assert_eq!(reading::find_status_hints(screen, "pc-1"), [Hint("its own".into()), Hint("general".into())]);
}
