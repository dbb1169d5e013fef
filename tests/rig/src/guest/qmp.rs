//! Sends a command to QEMU's control socket (QMP) and reads the answer.

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// `stream` must be a new connection. QEMU answers only when it has set up the machine, which is slow on a busy host.
pub(super) fn execute(mut stream: &UnixStream, command: &str, arguments: Value) -> Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    let mut answers = BufReader::new(stream).lines();
    let mut ask = |question: Value| -> Result<()> {
        stream.write_all(format!("{question}\n").as_bytes())?;
        for line in answers.by_ref() {
            let answer: Value = serde_json::from_str(&line.context("reading from QEMU")?)?;
            if answer.get("return").is_some() {
                return Ok(());
            }
            if let Some(error) = answer.get("error") {
                bail!("QEMU refused `{command}`: {}", error["desc"].as_str().unwrap_or("no reason given"));
            }
        }
        bail!("QEMU ended during `{command}`")
    };
    ask(json!({ "execute": "qmp_capabilities" }))?;
    ask(json!({ "execute": command, "arguments": arguments }))
}

pub(super) fn set_link(stream: &UnixStream, nic: usize, up: bool) -> Result<()> {
    execute(stream, "set_link", json!({ "name": format!("net{nic}"), "up": up }))
}
