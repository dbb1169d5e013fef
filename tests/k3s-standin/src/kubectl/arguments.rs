//! Reads the arguments of the kubectl commands that are known here.

use anyhow::{Context, Result, bail, ensure};

/// The arguments of one call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Call {
    pub verb: String,
    /// Arguments after the command that are not flags.
    pub words: Vec<String>,
    pub output: Option<String>,
    pub file: Option<String>,
    pub namespace: Option<String>,
    pub field_manager: String,
    pub overwrite: bool,
    pub server_side: bool,
    pub ignore_not_found: bool,
    pub timeout_s: Option<u64>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadCall {
    #[error("no command given")]
    Empty,
    #[error(
        "unknown flag: {0}\nhint: the stand-in's kubectl knows the flags that Muster uses only (docs/testing.md)"
    )]
    Flag(String),
    #[error("flag needs an argument: {0}")]
    NoValue(String),
}

/// Flags that are accepted but have no effect, because there are no pods.
const NO_EFFECT: &[&str] = &[
    "--ignore-daemonsets",
    "--delete-emptydir-data",
    "--force",
    "--force-conflicts",
    "--skip-wait-for-delete-timeout",
];

pub fn parse(args: &[String]) -> Result<Call> {
    let mut call = Call { field_manager: "kubectl".to_owned(), ..Call::default() };
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        if !arg.starts_with('-') {
            if call.verb.is_empty() {
                call.verb.clone_from(arg);
            } else {
                call.words.push(arg.clone());
            }
            continue;
        }
        let (flag, inline) = match arg.split_once('=') {
            Some((flag, value)) => (flag, Some(value.to_owned())),
            None => (arg.as_str(), None),
        };
        let mut value = || {
            inline
                .clone()
                .or_else(|| args.next().cloned())
                .with_context(|| format!("flag needs an argument: {flag}"))
        };
        match flag {
            "-o" => call.output = Some(value()?),
            "--namespace" if call.verb == "get" => call.namespace = Some(value()?),
            "-f" => call.file = Some(value()?),
            "--field-manager" => call.field_manager = value()?,
            "--timeout" => call.timeout_s = value()?.strip_suffix('s').and_then(|n| n.parse().ok()),
            "--overwrite" => call.overwrite = true,
            "--server-side" => call.server_side = true,
            "--ignore-not-found" => call.ignore_not_found = true,
            flag if NO_EFFECT.contains(&flag) => {}
            other => bail!(
                "unknown flag: {other}\nhint: the stand-in's kubectl has only the flags that Muster uses"
            ),
        }
    }
    ensure!(!call.verb.is_empty(), "no command given");
    Ok(call)
}
