//! A disk that loses unflushed writes in a power cut. nbdkit serves it to QEMU, with the plugin `disk.py`.

use crate::child::Child;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

const PLUGIN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/disk.py");

/// It is served until it is dropped.
#[derive(Debug)]
pub struct Disk {
    file: File,
    socket: PathBuf,
    control: PathBuf,
    nbdkit: Child,
}

#[derive(Debug, Clone, Copy, Deserialize)]
pub struct Counters {
    /// Writes and trims. Each counts once for every MiB that it touches.
    pub changes: u64,
    pub bytes_written: u64,
    pub bytes_unflushed: u64,
}

/// What a power cut did to the unflushed writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub struct Cut {
    pub unflushed: usize,
    pub kept: usize,
    pub torn: usize,
    pub lost: usize,
}

impl Disk {
    /// Serves the file at `socket`. Makes an empty sparse file if there is none.
    pub fn start(socket: &Path, path: &Path, size: u64) -> Result<Self> {
        let file = File::options().read(true).append(true).create(true).open(path);
        let file = file.with_context(|| format!("disk file {}", path.display()))?;
        let have = file.metadata()?.len();
        ensure!(have == 0 || have == size, "disk file {} has {have} bytes, wanted {size}", path.display());
        file.set_len(size)?;
        let control = socket.with_added_extension("control");
        // The socket's file exists before nbdkit listens. It writes this one when it is ready.
        let ready = socket.with_added_extension("pid");
        let mut command = Command::new("nbdkit");
        command.args(["--exit-with-parent", "--pidfile"]).arg(&ready);
        command.arg("--unix").arg(socket).args(["python", PLUGIN]);
        command.arg(format!("file={}", path.display())).arg(format!("control={}", control.display()));
        let nbdkit =
            Child::start_server("nbdkit", command, &path.with_extension("nbdkit.log"), || ready.exists())?;
        fs::remove_file(&ready).with_context(|| ready.display().to_string())?;
        Ok(Self { file, socket: socket.into(), control, nbdkit })
    }

    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Reads what the machine would read.
    pub fn read(&self, at: u64, into: &mut [u8]) -> Result<()> {
        self.file.read_exact_at(into, at).context("reading the disk")
    }

    pub fn counters(&self) -> Result<Counters> {
        self.ask(&json!(["counters"]))
    }

    /// How many changes have touched this range, counted by whole MiB (as partitions are laid out).
    pub fn changes_in(&self, range: Range<u64>) -> Result<u64> {
        self.ask(&json!(["changes_in", range.start, range.end]))
    }

    /// Stops the disk when writes that contain `text` have put so many bytes into `range`. The disk still takes the
    /// last of these writes, but answers nothing until the power is cut.
    pub fn set_trap(&self, range: Range<u64>, text: &str, bytes: u64) -> Result<()> {
        self.ask(&json!(["set_trap", range.start, range.end, text, bytes]))
    }

    /// Makes every write fail with an I/O error, or ends that.
    pub fn fail_writes(&self, is_failing: bool) -> Result<()> {
        self.ask(&json!(["fail_writes", is_failing]))
    }

    pub fn is_trapped(&self) -> Result<bool> {
        self.ask(&json!(["is_trapped"]))
    }

    /// Cuts the power: the seed decides which unflushed writes are kept, torn or lost. QEMU must have ended.
    pub fn cut(&self, seed: u64) -> Result<Cut> {
        self.ask(&json!(["cut", seed]))
    }

    fn ask<T: DeserializeOwned>(&self, command: &Value) -> Result<T> {
        let what = || format!("nbdkit does not answer {command}; see NAME.nbdkit.log");
        let mut stream = UnixStream::connect(&self.control).with_context(what)?;
        writeln!(stream, "{command}").with_context(what)?;
        serde_json::from_reader(stream).with_context(what)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // After SIGTERM, nbdkit would wait for a trapped write. The file has all writes already.
        self.nbdkit.kill();
        let _ = fs::remove_file(&self.socket);
        let _ = fs::remove_file(&self.control);
    }
}
