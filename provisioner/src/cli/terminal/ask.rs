//! Asks the questions of `muster up` and `muster init`. Without a terminal, it never waits for an answer.

use super::exit::{Code, Failure};
use super::print;
use super::prompt_time::wait_for_operator;
use dialoguer::Input;
use muster_protocol::ids::NodeName;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{Signal, raise};
use nix::sys::termios::SpecialCharacterIndices::{VEOL, VINTR};
use nix::sys::termios::{FlushArg, LocalFlags, SetArg, tcflush, tcgetattr, tcsetattr};
use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use zeroize::Zeroizing;

pub(crate) fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// One question. Its text fits one line of 80 columns.
pub(crate) struct Question<'a> {
    text: &'a str,
    in_scripts: &'a str,
}

/// `in_scripts` is the hint without a terminal: the option or command that supplies the answer.
pub(crate) fn question<'a>(text: &'a str, in_scripts: &'a str) -> Question<'a> {
    Question { text, in_scripts }
}

impl Question<'_> {
    /// Repeats the question until `parse` accepts the answer. An empty answer means `default`.
    pub(crate) fn value<T>(
        &self,
        default: &str,
        mut parse: impl FnMut(&str) -> anyhow::Result<T>,
    ) -> Result<T, Failure> {
        let prompt = if default.is_empty() { self.text.into() } else { format!("{} [{default}]", self.text) };
        loop {
            let typed = self.line(&prompt)?;
            match parse(if typed.is_empty() { default } else { &typed }) {
                Ok(value) => return Ok(value),
                Err(error) => print::note(&format!("{error:#}")),
            }
        }
    }

    /// Repeats the question until `parse` accepts the answer, which the terminal does not show.
    pub(crate) fn secret<T>(&self, mut parse: impl FnMut(&str) -> anyhow::Result<T>) -> Result<T, Failure> {
        if !has_terminal() {
            return Err(self.unanswered());
        }
        loop {
            match parse(String::from_utf8_lossy(&read_hidden_line(self.text)?).trim()) {
                Ok(value) => return Ok(value),
                Err(error) => print::note(&format!("{error:#}")),
            }
        }
    }

    pub(crate) fn yes_or_no(&self, default: bool) -> Result<bool, Failure> {
        self.read_yes_or_no(if default { "Y/n" } else { "y/N" }, Some(default))
    }

    /// For a question where both answers have a cost. Enter repeats it.
    pub(crate) fn explicit_yes_or_no(&self) -> Result<bool, Failure> {
        self.read_yes_or_no("y/n", None)
    }

    fn read_yes_or_no(&self, choices: &str, default: Option<bool>) -> Result<bool, Failure> {
        loop {
            match (&*self.line(&format!("{} [{choices}]", self.text))?.to_lowercase(), default) {
                ("", Some(default)) => return Ok(default),
                ("y" | "yes", _) => return Ok(true),
                ("n" | "no", _) => return Ok(false),
                _ => print::note("Answer y or n."),
            }
        }
    }

    pub(crate) fn unanswered(&self) -> Failure {
        let Self { text, in_scripts } = self;
        Code::Usage.because(format!("cannot ask \"{text}\" without a terminal\nhint: {in_scripts}"))
    }

    fn line(&self, prompt: &str) -> Result<String, Failure> {
        if !has_terminal() {
            return Err(self.unanswered());
        }
        discard_input()?;
        let input = Input::<String>::new().with_prompt(print::clean(prompt)).allow_empty(true);
        Ok(wait_for_operator(|| input.interact_text())?.trim().into())
    }
}

/// Reads one line from the terminal without showing it. The result ends with the line break.
pub(crate) fn read_hidden_line(prompt: &str) -> anyhow::Result<Zeroizing<Vec<u8>>> {
    let shown = tcgetattr(io::stdin())?;
    let mut hidden = shown.clone();
    // Ctrl-C only ends the line, so that the echo is on again before the program ends.
    let interrupt = shown.control_chars[VINTR as usize];
    hidden.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
    hidden.control_chars[VEOL as usize] = interrupt;
    tcsetattr(io::stdin(), SetArg::TCSAFLUSH, &hidden)?;
    let mut buffer = Zeroizing::new([0; 4096]);
    let prompted = write!(io::stderr(), "{prompt}: ");
    let length =
        prompted.and_then(|()| Ok(wait_for_operator(|| nix::unistd::read(io::stdin(), &mut *buffer))?));
    tcsetattr(io::stdin(), SetArg::TCSAFLUSH, &shown)?;
    writeln!(io::stderr())?;
    let line = &buffer[..length?];
    if line.ends_with(&[interrupt]) {
        raise(Signal::SIGINT)?;
    }
    anyhow::ensure!(line.ends_with(b"\n"), "the question was not answered");
    Ok(Zeroizing::new(line.to_vec()))
}

/// Waits for up to a second. The terminal passes on only whole lines.
pub(crate) fn poll_line() -> io::Result<Option<String>> {
    let (stdin, mut line) = (io::stdin(), [0; 4096]);
    if wait_for_operator(|| poll(&mut [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)], 1000_u16))? == 0 {
        return Ok(None);
    }
    match nix::unistd::read(&stdin, &mut line)? {
        0 => Err(io::Error::other("the terminal was closed")),
        length => Ok(Some(String::from_utf8_lossy(&line[..length]).trim().into())),
    }
}

/// Keys that were pressed before a question appeared must not answer it.
pub(crate) fn discard_input() -> nix::Result<()> {
    tcflush(io::stdin(), FlushArg::TCIFLUSH)
}

/// Asks the operator to compare a key with the machine's screen. Enter never trusts one.
pub(crate) fn confirm_fingerprint(
    name: &NodeName,
    key: impl Display,
    in_scripts: &str,
) -> Result<bool, Failure> {
    question(&format!("Does the screen of {name} show {key}?"), in_scripts).explicit_yes_or_no()
}
