//! An operator who knows nothing about Muster, and so tests its hints by following them.
//!
//! The operator reads the text of the last command or of `muster status`, runs the hinted command on a terminal, answers
//! its questions, and repeats. A hint that is refused, leads in a circle or is missing fails the test. A scenario supplies
//! only what no screen can: logins, decisions, and work on the hardware. The transcript goes to stdout.

/// Finds hints, commands and answers in what the screen shows.
mod reading;
#[cfg(test)]
mod tests;

use crate::or_panic;
use crate::provisioner::{Host, Provisioner};
use crate::terminal::Terminal;
use crate::wait::{self, poll, poll_every};
use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use reading::Hint;
use std::time::{Duration, Instant};

/// The exit code of a command that has worked and found something, such as `muster node explain`.
const FINDINGS: i32 = 6;
/// These only show more or less of the status, which the operator watches anyway. Hints name them whenever a step is slow.
const DISPLAYS: [&str; 6] = [
    "muster status",
    "muster cluster status",
    "muster node show",
    "muster node explain",
    "muster node logs",
    "muster node dismiss-restarts",
];
/// Hints that differ each time, for example in a plan ID, are a circle after this many commands.
const MAX_COMMANDS: usize = 12;
/// A question that comes this often in a row does not accept its answer.
const MAX_REPEATED_QUESTIONS: usize = 3;

pub struct Operator<'a, H: Host = netns::Netns> {
    provisioner: &'a Provisioner<H>,
    placeholders: Vec<(String, String)>,
    answers: Vec<(String, String)>,
    preferred_words: Vec<String>,
    chores: Vec<Chore<'a>>,
    interrupt_words: Option<String>,
    /// The hints of the last command, which come before those of the status.
    unread_hints: Vec<Hint>,
    followed: Vec<String>,
    transcript: String,
    timeouts: Timeouts,
}

/// How a command ended, and what it left on the terminal.
#[derive(Debug)]
pub struct Screen {
    /// `None` after a signal.
    pub code: Option<i32>,
    pub text: String,
}

/// Work on the hardware, which is done once when the screen shows `words`.
struct Chore<'a> {
    words: String,
    work: Box<dyn FnOnce() + 'a>,
}

struct Timeouts {
    /// How long the status must show a hint before it is followed. Some go away by themselves.
    new_hint: Duration,
    /// How long the status may still show a hint that was followed.
    followed_hint: Duration,
    /// How long a command may run, or the status may show nothing to do.
    progress: Duration,
}

/// What the hints on a screen ask for.
#[derive(Debug, PartialEq, Eq)]
enum Advice {
    Run(Vec<String>),
    /// Only this command, which was run already.
    Repeat(String),
    Wait,
}

impl<'a, H: Host> Operator<'a, H> {
    pub fn new(provisioner: &'a Provisioner<H>) -> Self {
        Self {
            provisioner,
            placeholders: Vec::new(),
            answers: Vec::new(),
            preferred_words: Vec::new(),
            chores: Vec::new(),
            interrupt_words: None,
            unread_hints: Vec::new(),
            followed: Vec::new(),
            transcript: String::new(),
            timeouts: Timeouts {
                new_hint: Duration::from_secs(4),
                followed_hint: Duration::from_secs(180),
                progress: wait::LIMIT,
            },
        }
    }

    /// Types `value` where a hint has a placeholder such as `USER@HOST`. A command with an unknown one is passed over.
    #[must_use]
    pub fn knowing(mut self, placeholder: &str, value: &str) -> Self {
        self.placeholders.push((placeholder.into(), value.into()));
        self
    }

    /// Answers the next question that contains `words`. Other questions get yes, the text that they quote, or their default.
    #[must_use]
    pub fn answering(mut self, words: &str, answer: &str) -> Self {
        self.answers.push((words.into(), answer.into()));
        self
    }

    /// Where a hint offers alternatives, takes the one with these words, such as "if it is dead", instead of the first.
    #[must_use]
    pub fn preferring(mut self, words: &str) -> Self {
        self.preferred_words.push(words.into());
        self
    }

    /// Does `work`, such as pressing a power button, when the screen first shows `words`.
    #[must_use]
    pub fn when_told(mut self, words: &str, work: impl FnOnce() + 'a) -> Self {
        self.chores.push(Chore { words: words.into(), work: Box::new(work) });
        self
    }

    /// Presses Ctrl-C when a command first shows `words`.
    #[must_use]
    pub fn interrupting_at(mut self, words: &str) -> Self {
        self.interrupt_words = Some(words.into());
        self
    }

    /// Runs a command that no hint gave, such as `muster apply`. It may be refused. Its hints are followed first.
    #[track_caller]
    pub fn run(&mut self, command: &str) -> Screen {
        or_panic(self.run_on_terminal(command))
    }

    /// Follows hints until `node` is ready and its change has ended. Returns the commands that it ran.
    #[track_caller]
    pub fn follow_hints_until_ready(&mut self, node: &str) -> Vec<String> {
        let provisioner = self.provisioner;
        self.follow_hints_until(node, || {
            provisioner.status().machine(node).is_some_and(|it| it.is_ready() && it.change.is_none())
        })
    }

    /// The same with another goal. In the status, it ignores what concerns only other nodes.
    #[track_caller]
    pub fn follow_hints_until(&mut self, node: &str, is_done: impl FnMut() -> bool) -> Vec<String> {
        or_panic(self.try_follow_hints(node, is_done))
    }

    /// All commands so far, with their output.
    pub fn transcript(&self) -> &str {
        &self.transcript
    }

    fn try_follow_hints(&mut self, node: &str, mut is_done: impl FnMut() -> bool) -> Result<Vec<String>> {
        loop {
            let hints = std::mem::take(&mut self.unread_hints);
            let commands = match self.choose_advice(&hints) {
                Advice::Run(commands) => Some(commands),
                Advice::Repeat(_) | Advice::Wait => self.watch_status(node, &mut is_done)?,
            };
            let Some(commands) = commands else { return Ok(std::mem::take(&mut self.followed)) };
            for command in commands {
                ensure!(
                    self.followed.len() < MAX_COMMANDS,
                    "the hints lead in a circle: {:?}",
                    self.followed
                );
                let Screen { code, text } = self.run_on_terminal(&command)?;
                ensure!(matches!(code, Some(0 | FINDINGS)), "the hint `{command}` was refused:\n{text}");
                self.followed.push(command);
            }
        }
    }

    /// Reads the status until it hints at new commands. Returns `None` when the goal is reached.
    fn watch_status(&mut self, node: &str, mut is_done: impl FnMut() -> bool) -> Result<Option<Vec<String>>> {
        let began = Instant::now();
        let mut previous = Advice::Wait;
        let mut shown_since = began;
        let mut text = String::new();
        let outcome = poll_every(self.timeouts.new_hint / 4, || {
            let is_done = is_done();
            let output = self.provisioner.run(&["status"], wait::LIMIT)?;
            text = output.stdout + &output.stderr;
            if is_done {
                return Ok(Some(None));
            }
            // The provisioner was slow, so the nodes have answered. They know nothing of its changes.
            if text.contains("asked on the LAN") && began.elapsed() < self.timeouts.progress {
                return Ok(None);
            }
            self.do_chores(&text);
            let advice = self.choose_advice(&reading::find_status_hints(&text, node));
            if advice != previous {
                println!("(the status advises {advice:?})");
                shown_since = Instant::now();
                previous = advice;
            }
            match &previous {
                Advice::Run(commands) if shown_since.elapsed() >= self.timeouts.new_hint => {
                    Ok(Some(Some(commands.clone())))
                }
                Advice::Repeat(command) if shown_since.elapsed() >= self.timeouts.followed_hint => {
                    bail!("the hints lead in a circle: after {:?}, they say `{command}` again", self.followed)
                }
                _ if began.elapsed() >= self.timeouts.progress => {
                    bail!("no hint says how to go on with {node} after {:?}", self.followed)
                }
                Advice::Run(_) | Advice::Repeat(_) | Advice::Wait => Ok(None),
            }
        });
        self.record("muster status", &text);
        outcome
    }

    /// Takes the first hint with a command that was not run yet.
    fn choose_advice(&self, hints: &[Hint]) -> Advice {
        let mut advice = Advice::Wait;
        for hint in hints {
            let mut commands = self.read_commands(&hint.0);
            if commands.iter().any(|command| !self.followed.contains(command)) {
                return Advice::Run(commands);
            }
            advice = commands.pop().map_or(advice, Advice::Repeat);
        }
        advice
    }

    /// The commands that it would type for this hint, without those that only display something.
    pub fn read_commands(&self, hint: &str) -> Vec<String> {
        let mut commands = Hint(hint.into()).commands(&self.placeholders, &self.preferred_words, |words| {
            // The parser refuses a surplus word before it gets to `--help`.
            let help = self.provisioner.muster(words).arg("--help").output();
            help.is_ok_and(|help| help.status.success())
        });
        commands.retain(|command| !DISPLAYS.iter().any(|display| command.starts_with(display)));
        commands
    }

    /// Starts a command whose questions the caller answers.
    pub fn start_on_terminal(&self, command: &str) -> Result<Terminal> {
        let args = command.strip_prefix("muster ").context("the operator runs only `muster`")?;
        // Tests that run as a shell's background job would pass on that Ctrl-C is ignored.
        let mut program = self.provisioner.command("env");
        program.args(["--default-signal=INT", "muster"]).args(args.split_whitespace());
        Terminal::start(program)
    }

    fn run_on_terminal(&mut self, command: &str) -> Result<Screen> {
        let terminal = self.start_on_terminal(command)?;
        let code = self.answer_questions(&terminal);
        // The last output may still be on its way. A program that it has started can keep the terminal open.
        poll(Duration::from_secs(5), || Ok(code.is_err() || terminal.is_closed()), |is_closed| *is_closed)?;
        let text = terminal.lines().join("\n");
        self.record(command, &text);
        let code = code.with_context(|| format!("running `{command}`"))?;
        self.do_chores(&text);
        self.unread_hints = reading::find_command_hints(&text);
        Ok(Screen { code, text })
    }

    /// Returns the program's exit code.
    fn answer_questions(&mut self, terminal: &Terminal) -> Result<Option<i32>> {
        let began = Instant::now();
        let mut previous_lines = Vec::new();
        let mut answered_row = None;
        let mut questions: Vec<String> = Vec::new();
        poll_every(Duration::from_millis(100), || {
            if let Some(status) = terminal.program.ended() {
                return Ok(Some(status.code()));
            }
            ensure!(began.elapsed() < self.timeouts.progress, "it does not end");
            let lines = terminal.lines();
            self.do_chores(&lines.join("\n"));
            if self.interrupt_words.take_if(|words| lines.iter().any(|line| line.contains(&*words))).is_some()
            {
                terminal.program.signal(Signal::SIGINT);
            }
            // A line that is still being written can look like a question.
            let is_waiting = lines == previous_lines && answered_row != Some(lines.len());
            if let Some(question) = lines.last().filter(|line| is_waiting && reading::is_question(line)) {
                let repeats = questions.iter().rev().take_while(|earlier| *earlier == question).count();
                ensure!(repeats < MAX_REPEATED_QUESTIONS, "it does not accept the answer to `{question}`");
                terminal.enter(&self.choose_answer(question)?);
                questions.push(question.clone());
                answered_row = Some(lines.len());
            }
            previous_lines = lines;
            Ok(None)
        })
    }

    fn choose_answer(&mut self, question: &str) -> Result<String> {
        match self.answers.iter().position(|(words, _)| question.contains(words)) {
            Some(at) => Ok(self.answers.remove(at).1),
            None => reading::find_obvious_answer(question)
                .map(String::from)
                .with_context(|| format!("the operator cannot answer `{question}`")),
        }
    }

    fn do_chores(&mut self, screen: &str) {
        let unwrapped = Vec::from_iter(screen.split_whitespace()).join(" ");
        self.chores.extract_if(.., |chore| unwrapped.contains(&chore.words)).for_each(|chore| (chore.work)());
    }

    fn record(&mut self, command: &str, output: &str) {
        let entry = format!("$ {command}\n{}\n\n", output.trim_end());
        print!("{entry}");
        self.transcript.push_str(&entry);
    }
}
