//! Reads the arguments of the kubectl commands that are known here.

/// The arguments of one call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Call {
    pub verb: String,
    /// Arguments after the command that are not flags.
    pub words: Vec<String>,
    pub output: Option<String>,
    pub file: Option<String>,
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
        "unknown flag: {0}\nhint: the stand-in's kubectl knows the flags that Muster uses only (docs/stand-in.md)"
    )]
    Flag(String),
    #[error("flag needs an argument: {0}")]
    NoValue(String),
}

/// Flags that are accepted but have no effect, because there are no pods.
const NO_EFFECT: &[&str] = &["--ignore-daemonsets", "--delete-emptydir-data", "--force", "--force-conflicts"];

pub fn parse(args: &[String]) -> Result<Call, BadCall> {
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
        let mut value =
            || inline.clone().or_else(|| args.next().cloned()).ok_or_else(|| BadCall::NoValue(flag.into()));
        match flag {
            "-o" => call.output = Some(value()?),
            "-f" => call.file = Some(value()?),
            "--field-manager" => call.field_manager = value()?,
            "--timeout" => call.timeout_s = value()?.strip_suffix('s').and_then(|n| n.parse().ok()),
            "--overwrite" => call.overwrite = true,
            "--server-side" => call.server_side = true,
            "--ignore-not-found" => call.ignore_not_found = true,
            flag if NO_EFFECT.contains(&flag) => {}
            other => return Err(BadCall::Flag(other.to_owned())),
        }
    }
    if call.verb.is_empty() { Err(BadCall::Empty) } else { Ok(call) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(text: &str) -> Result<Call, BadCall> {
        parse(&text.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn the_calls_of_the_agent_are_understood() {
        let drain =
            call("drain mini-pc-2 --ignore-daemonsets --delete-emptydir-data --timeout=300s").unwrap();
        assert_eq!((drain.words, drain.timeout_s), (vec!["mini-pc-2".to_owned()], Some(300)));
        let apply = call("apply --server-side --force-conflicts --field-manager=muster -f -").unwrap();
        assert_eq!((apply.file.as_deref(), apply.field_manager.as_str()), (Some("-"), "muster"));
        assert!(apply.server_side);
        let get = call("get nodes -o json").unwrap();
        assert_eq!((get.words, get.output.as_deref()), (vec!["nodes".to_owned()], Some("json")));
    }

    #[test]
    fn an_unknown_flag_is_named() {
        assert_eq!(call("get nodes --watch"), Err(BadCall::Flag("--watch".into())));
        assert_eq!(call("get nodes -o"), Err(BadCall::NoValue("-o".into())));
        assert_eq!(call(""), Err(BadCall::Empty));
    }
}
