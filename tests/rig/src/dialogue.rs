//! Answers the questions of `muster up` and other commands on a terminal, and powers machines on when asked to.

use crate::cluster::Cluster;
use crate::first_install::WINDOWS;
use crate::lan::mac;
use crate::terminal::Terminal;
use crate::wait::{poll, poll_every, wait, wait_until};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

pub const TABLE: &str = "Accept the table";
pub const POWER_ON: &str = "Press Enter when all of them are listed.";

/// An answer, and the beginning of its question. Every other question gets its default.
pub type Answers<'a> = &'a [(&'a str, &'a str)];

pub const USUAL: Answers<'static> = &[
    ("Trust this clock", "y"),
    ("Are these all yours", "y"),
    ("Does the screen", "y"),
    ("DHCP range", "100-199"),
    ("Type \"erase nvme0n1\"", "erase nvme0n1"),
];

/// What has appeared on the screen.
#[derive(Debug, Clone, Copy)]
pub enum Shown<'a> {
    Line(&'a str),
    /// It is answered next, and then appears as a line, too.
    Question(&'a str),
}

/// Plays the operator until the program ends, and returns its exit code. `None` if `stops` has returned true before that.
pub fn converse(
    cluster: &Cluster,
    terminal: &Terminal,
    machines: &[u8],
    answers: Answers<'_>,
    mut stops: impl FnMut(Shown<'_>) -> bool,
) -> anyhow::Result<Option<i32>> {
    let windows = || cluster.machine(WINDOWS).disk_path().metadata().unwrap();
    let (mut read, mut answered, mut last_line, before) = (0, None, Instant::now(), windows());
    let mut answers: Vec<_> = answers.iter().collect();
    poll_every(Duration::from_millis(50), || {
        let (ended, lines) = (terminal.program.ended(), terminal.lines());
        let (last, complete) = lines.split_last().unwrap();
        anyhow::ensure!(
            last_line.elapsed() < 3 * crate::wait::LIMIT,
            "it does not continue:\n{}",
            lines.join("\n")
        );
        for line in complete.iter().skip(read) {
            read += 1;
            last_line = Instant::now();
            if stops(Shown::Line(line)) {
                return Ok(Some(None));
            }
            if line.ends_with(POWER_ON) {
                power_on(cluster, terminal, machines);
            }
        }
        if is_question(last) && answered != Some(lines.len()) {
            let repeats = complete
                .iter()
                .filter(|line| line.starts_with(last.split(['[', ':']).next().unwrap().trim()));
            anyhow::ensure!(repeats.count() < 20, "no answer is accepted");
            if stops(Shown::Question(last)) {
                return Ok(Some(None));
            }
            if last.starts_with("Type \"erase") && machines.contains(&WINDOWS) {
                assert_eq!(
                    windows().mtime_nsec(),
                    before.mtime_nsec(),
                    "nothing is written before the answer"
                );
            }
            let given = answers.iter().position(|(question, _)| last.starts_with(question));
            let usual = || USUAL.iter().find(|(question, _)| last.starts_with(question));
            terminal
                .enter(given.map(|at| answers.remove(at)).or_else(usual).map_or("", |(_, answer)| answer));
            answered = Some(lines.len());
        }
        Ok(ended.map(|status| status.code()))
    })
}

pub fn is_question(line: &str) -> bool {
    ["]: ", "[y/N] ", "\": ", "100-199: ", "to continue: "].iter().any(|end| line.ends_with(end))
}

/// One after the other, so that they get the names of their containers.
fn power_on(cluster: &Cluster, terminal: &Terminal, machines: &[u8]) {
    for machine in machines.iter().map(|n| cluster.machine(*n)).filter(|machine| !machine.is_on()) {
        println!("  [{}]", machine.netboot());
        machine.power_on();
        wait("the machine is listed", || terminal.raw().contains(&mac(machine.n).to_string()));
    }
    terminal.enter("");
}

/// For tests that act between the questions.
pub struct Operator {
    pub terminal: Terminal,
    /// Each is given once. After that, a question gets the usual answer or its default.
    answers: Vec<(&'static str, &'static str)>,
    /// How many lines of the screen have been read.
    read: usize,
    /// How many lines the screen had at the last answer.
    answered: usize,
}

impl Operator {
    pub fn new(terminal: Terminal, answers: &[(&'static str, &'static str)]) -> Self {
        Self { terminal, answers: answers.into(), read: 0, answered: 0 }
    }

    /// Prints the screen and answers its questions, until a new line has this text.
    pub fn answer_until(&mut self, cluster: &Cluster, text: &str) -> anyhow::Result<()> {
        let terminal = &self.terminal;
        let has_appeared = || {
            if terminal.program.ended().is_some() {
                // Its last lines may still be on their way to the screen.
                let is_shown = poll(Duration::from_secs(10), || Ok(terminal.raw().contains(text)), |is| *is)?;
                anyhow::ensure!(is_shown, "it has ended without `{text}`:\n{}", terminal.lines().join("\n"));
            }
            let lines = terminal.lines();
            let (last, complete) = lines.split_last().unwrap();
            for line in complete.iter().skip(self.read) {
                self.read += 1;
                cluster.note(line);
                if line.contains(text) {
                    return Ok(true);
                }
            }
            if is_question(last) && self.answered != lines.len() {
                let is_asked = |(question, _): &(&str, &str)| last.starts_with(question);
                let given = self.answers.iter().position(is_asked).map(|at| self.answers.remove(at));
                let answer = given.or_else(|| USUAL.iter().copied().find(is_asked));
                terminal.enter(answer.map_or("", |(_, answer)| answer));
                self.answered = lines.len();
            }
            Ok(false)
        };
        wait_until(text, 3 * crate::wait::LIMIT, has_appeared)
    }
}
