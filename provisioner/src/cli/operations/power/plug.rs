//! Runs the operator's command for smart plugs and relays.
//!
//! It comes from a file on the operator's host. Not from `cluster.toml`, and not from the directory with the operator's key,
//! which is copied from the provisioner: whoever controls the provisioner must not get to run commands here.

use crate::cli::terminal::exit::{Code, Failure};
use crate::config::text;
use anyhow::{Context, ensure};
use clap::ValueEnum;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::Deserialize;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    /// Cut the power, without a shutdown
    Off,
    /// Cut the power, then restore it
    Cycle,
}

impl Switch {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Off => "off",
            Self::Cycle => "cycle",
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    power: Option<String>,
    power_timeout_seconds: Option<u32>,
}

#[derive(Debug)]
pub(crate) struct Plug {
    command: String,
    limit: Duration,
    file: PathBuf,
}

impl Plug {
    /// `None` if the operator has no such command.
    pub(crate) fn load(cluster: &str) -> anyhow::Result<Option<Self>> {
        let file = settings_file(cluster)?;
        Self::read(&file).with_context(|| format!("cannot use `{}`", file.display()))
    }

    pub(crate) fn required(cluster: &str) -> anyhow::Result<Self> {
        let file = settings_file(cluster)?;
        Self::load(cluster)?.with_context(|| {
            format!("there is no power command\nhint: write power = \"COMMAND\" into `{}`", file.display())
        })
    }

    fn read(file: &Path) -> anyhow::Result<Option<Self>> {
        let text = match text::read(file) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        // Without the line itself, which may have a password.
        let settings: Settings = toml::from_str(&text).map_err(|error| {
            let before = text.get(..error.span().unwrap_or_default().start).unwrap_or_default();
            let number = before.matches('\n').count();
            let hidden = text.lines().nth(number).and_then(text::invisible);
            anyhow::anyhow!(
                "line {}: {}\nhint: it has a line such as power = \"/usr/local/bin/plug\", with straight quotation marks",
                number + 1,
                hidden.map_or_else(|| error.message().into(), |c| format!("there is an invisible character: {c}"))
            )
        })?;
        let Some(command) = settings.power else { return Ok(None) };
        ensure!(!command.trim().is_empty(), "`power` is empty\nhint: name a command, or delete the line");
        let seconds = settings.power_timeout_seconds.unwrap_or(120);
        ensure!(seconds > 0, "`power_timeout_seconds` is 0\nhint: without the line, it is 120");
        Ok(Some(Self { command, limit: Duration::from_secs(seconds.into()), file: file.into() }))
    }

    pub(crate) fn run(&self, switch: Switch, name: &str) -> Result<(), Failure> {
        // The name comes from the provisioner, and must not look like an option.
        let name: muster_protocol::ids::NodeName = name.parse()?;
        let (word, file) = (switch.word(), self.file.display());
        let mut shell = Command::new("/bin/sh");
        shell.arg("-c").arg(format!("{} \"$@\"", self.command.trim())).args(["power", word, name.as_str()]);
        // In a group of its own, all that it starts can be ended, and Ctrl-C cannot stop it between off and on.
        shell.stdin(Stdio::null()).stdout(std::io::stderr()).process_group(0);
        let mut child = shell.spawn().context("cannot run /bin/sh")?;
        let (group, (tell, ended)) = (Pid::from_raw(child.id().cast_signed()), mpsc::channel());
        std::thread::spawn(move || tell.send(child.wait()));
        let Ok(status) = ended.recv_timeout(self.limit) else {
            let _gone = killpg(group, Signal::SIGKILL);
            return Err(Code::TimedOut.because(format!(
                "the power command did not finish within {} s and was killed; {name} may be on or off\nhint: try it by hand with `{word} {name}`; power_timeout_seconds in `{file}` gives it more time",
                self.limit.as_secs()
            )));
        };
        match status? {
            status if status.success() => Ok(()),
            status => Err(Code::Failed.because(format!(
                "the power command failed for {name} ({status})\nhint: try the command in `{file}` by hand, with `{word} {name}`"
            ))),
        }
    }
}

fn settings_file(cluster: &str) -> anyhow::Result<PathBuf> {
    let set = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let folder = set("XDG_CONFIG_HOME").or_else(|| Some(set("HOME")?.join(".config")));
    let folder =
        folder.context("neither XDG_CONFIG_HOME nor HOME is set, so your settings cannot be found")?;
    Ok(folder.join("muster").join(format!("{cluster}.toml")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_are_read_as_editors_save_them_or_the_message_names_the_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "# Büro\r\npower = 'plug'\r\n";
        for (bytes, result) in [
            (format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(), "plug"),
            (text.replace('\n', "").into_bytes(), "plug"),
            (text.chars().map(|c| c as u8).collect(), "line 1 is not valid UTF-8"),
            (text.replace(' ', "\u{a0}").into_bytes(), "line 2: there is an invisible character: U+00A0"),
        ] {
            std::fs::write(&file, bytes).unwrap();
            let read =
                Plug::read(file.path()).map_or_else(|error| error.to_string(), |plug| plug.unwrap().command);
            assert!(read.starts_with(result), "{read}");
        }
    }
}
