//! Writes the archive of `muster support-bundle`: what a developer needs when a boot does
//! not work, and no secrets.
//!
//! Nothing is copied from the state directory. Each file is made for the bundle, and
//! [`redact`] checks its texts.

/// Records the packets of network boots.
pub mod capture;
/// Removes secrets from `cluster.toml`.
pub mod config;
/// Removes what looks like a secret from texts.
pub mod redact;

use crate::durable::{self, NewFile, PRIVATE};
use anyhow::Context;
use serde::Serialize;
use serde_json::Value;
use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// Checks that an archive can be written there, before minutes are spent on recording.
pub fn test_place(path: &Path) -> anyhow::Result<()> {
    let hint = "cannot write there\nhint: choose another path with `--output FILE`";
    anyhow::ensure!(!path.is_dir(), "`{}` is a directory\nhint: name a file in it", path.display());
    NewFile::beside(path, b"", PRIVATE)
        .map(drop)
        .with_context(|| format!("`{}`", path.display()))
        .context(hint)
}

/// The files of one bundle, and a list of what is missing.
#[derive(Debug)]
pub struct Bundle {
    /// The directory in the archive.
    name: String,
    files: Vec<(String, Vec<u8>)>,
    missing: Vec<String>,
}

impl Bundle {
    pub fn new(name: &str) -> Self {
        Self { name: name.into(), files: Vec::new(), missing: Vec::new() }
    }

    pub fn text(&mut self, name: &str, text: &str) {
        self.files.push((name.into(), redact::text(text).into_bytes()));
    }

    pub fn json<T: Serialize>(&mut self, name: &str, value: &T) {
        match serde_json::to_value(value) {
            Ok(mut value) => {
                redact::json(&mut value);
                self.files.push((name.into(), format!("{value:#}\n").into_bytes()));
            }
            Err(error) => self.missing(name, &error),
        }
    }

    /// Adds the content of an answer, or the reason why there is none.
    pub fn answer(&mut self, name: &str, answer: anyhow::Result<Value>) {
        match answer {
            Ok(value) => self.json(name, &value),
            Err(why) => self.missing(name, &why),
        }
    }

    /// Adds recorded packets, which must not be changed.
    pub fn packets(&mut self, name: &str, bytes: Vec<u8>) {
        self.files.push((name.into(), bytes));
    }

    pub fn missing(&mut self, name: &str, why: &dyn std::fmt::Display) {
        self.missing.push(format!("{name}: {why:#}\n"));
    }

    /// Writes the whole archive or nothing. Only its owner can read it.
    pub fn write(mut self, path: &Path) -> anyhow::Result<()> {
        if !self.missing.is_empty() {
            let missing = self.missing.concat();
            self.text("missing.txt", &missing);
        }
        durable::replace(path, &self.archive()?, PRIVATE)
            .with_context(|| format!("cannot write `{}`", path.display()))
    }

    fn archive(&self) -> io::Result<Vec<u8>> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let mut archive = tar::Builder::new(zstd::Encoder::new(Vec::new(), 0)?);
        for (name, bytes) in &self.files {
            let mut header = tar::Header::new_ustar();
            header.set_size(bytes.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(now);
            archive.append_data(&mut header, format!("{}/{name}", self.name), bytes.as_slice())?;
        }
        archive.into_inner()?.finish()
    }
}
