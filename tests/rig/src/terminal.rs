//! Runs a program on a pseudo-terminal, as an operator sees it.

use crate::child::Child;
use crate::locked;
use anyhow::Result;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::pty::{Winsize, openpty};
use std::fs::File;
use std::io::{Read, Write};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

pub struct Terminal {
    pub program: Child,
    keyboard: File,
    output: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<()>,
}

impl Terminal {
    pub fn start(mut command: Command) -> Result<Self> {
        let pty = openpty(&Winsize { ws_row: 50, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 }, None)?;
        for end in [&pty.master, &pty.slave] {
            fcntl(end, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
        }
        command
            .env("TERM", "xterm")
            .stdin(pty.slave.try_clone()?)
            .stdout(pty.slave.try_clone()?)
            .stderr(pty.slave);
        let (program, keyboard) = (Child::spawn("a terminal's program", command)?, File::from(pty.master));
        let (mut screen, output) = (keyboard.try_clone()?, Arc::new(Mutex::new(Vec::new())));
        let written = output.clone();
        let reader = std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(length @ 1..) = screen.read(&mut bytes) {
                locked(&written).extend(&bytes[..length]);
            }
        });
        Ok(Self { program, keyboard, output, reader })
    }

    /// Whether no program has the terminal open any more, and all output was read.
    pub fn is_closed(&self) -> bool {
        self.reader.is_finished()
    }

    /// Types this text, and presses Enter.
    pub fn enter(&self, text: &str) {
        (&self.keyboard).write_all(format!("{text}\n").as_bytes()).unwrap();
    }

    /// All that the program has written, with its escape sequences.
    pub fn raw(&self) -> String {
        String::from_utf8_lossy(&locked(&self.output)).into_owned()
    }

    /// What the screen shows, up to the cursor's line. It knows the sequences that move up and down and erase a line.
    pub fn lines(&self) -> Vec<String> {
        let (raw, mut lines, mut row, mut column) = (self.raw(), vec![Vec::new()], 0_usize, 0);
        let mut characters = raw.chars();
        while let Some(character) = characters.next() {
            match character {
                '\r' => column = 0,
                '\n' => row += 1,
                '\x1b' => {
                    let mut number = String::new();
                    let is_end = |c: &char| c.is_ascii_alphabetic();
                    let command = characters
                        .by_ref()
                        .skip(1)
                        .inspect(|c| number.extend(c.is_ascii_digit().then_some(*c)))
                        .find(is_end);
                    match (command, number.parse().unwrap_or(1)) {
                        (Some('A'), up) => row = row.saturating_sub(up),
                        (Some('B'), down) => row += down,
                        (Some('K'), 2) => lines[row].clear(),
                        (Some('K'), _) => lines[row].truncate(column),
                        _ => {}
                    }
                }
                _ => {
                    let length = lines[row].len().max(column + 1);
                    lines[row].resize(length, ' ');
                    lines[row][column] = character;
                    column += 1;
                }
            }
            lines.resize(lines.len().max(row + 1), Vec::new());
        }
        lines[..=row].iter().map(|line| line.iter().collect()).collect()
    }
}
