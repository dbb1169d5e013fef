//! Finds in k3s's log why it has exited.
//!
//! A log line can hold any secret, so only administrators see one. Everybody else gets [`name_cause`], which uses our words.

use alloc::{format, string::String, vec::Vec};

/// How many of the log's last lines are searched.
pub const SEARCHED_LINES: u32 = 300;
/// The last line often only names the component that has exited, and the one before has its error.
const MAX_ERRORS: usize = 2;
const MAX_FLAG_BYTES: usize = 64;
/// How k3s, Kubernetes, etcd, Go, the k3s gate and systemd mark a line as fatal.
const FATAL_STARTS: &[&str] = &["Error: ", "error: ", "panic: ", "fatal error: "];
const FATAL_MARKS: &[&str] = &[
    "level=fatal",
    "Shutdown request received",
    "\"command failed\"",
    "\"level\":\"fatal\"",
    "\"level\":\"panic\"",
    "leaderelection lost",
    "Failed at step EXEC",
    "code=killed",
    "code=dumped",
    "OOM killer",
];
/// A phrase in such a line, and what it means. The first match wins.
const CAUSES: &[(&str, &str)] = &[
    ("no space left on device", "no space left on device"),
    ("read-only file system", "read-only file system"),
    ("input/output error", "input/output error"),
    ("database space exceeded", "etcd is full"),
    ("address already in use", "one of its ports is already in use"),
    ("certificate has expired", "a certificate has expired or is not valid yet"),
    ("too many open files", "too many open files"),
    ("permission denied", "permission denied"),
    ("oom killer", "out of memory"),
    ("out of memory", "out of memory"),
    ("leaderelection lost", "it loses its leader lease, usually because etcd is slow"),
    ("invalid argument", "an option has an invalid value"),
    ("kubelet config", "the kubelet's configuration is invalid"),
    ("yaml:", "a configuration file is not valid YAML"),
    ("failed at step exec", "its program cannot be started"),
    ("panic", "it panics"),
    ("kubelet exited", "the kubelet fails"),
    ("containerd exited", "containerd fails"),
    ("apiserver exited", "the API server fails"),
    ("code=killed", "a signal kills it"),
    ("code=dumped", "a signal kills it"),
];

/// The last lines that report a fatal error, oldest first.
pub fn find_errors<'a>(lines: impl DoubleEndedIterator<Item = &'a str>) -> Vec<&'a str> {
    let is_fatal = |line: &&str| {
        FATAL_STARTS.iter().any(|start| line.starts_with(start))
            || FATAL_MARKS.iter().any(|mark| line.contains(mark))
    };
    let mut errors: Vec<&str> = lines.rev().filter(is_fatal).take(MAX_ERRORS).collect();
    errors.reverse();
    errors
}

/// Takes nothing from the log, except the name of an unknown flag.
pub fn name_cause(log: &str) -> Option<String> {
    let errors = find_errors(log.lines()).join("\n");
    let lowercase = errors.to_ascii_lowercase();
    let known =
        || CAUSES.iter().find(|(phrase, _)| lowercase.contains(phrase)).map(|(_, cause)| (*cause).into());
    name_unknown_flag(&errors).or_else(known)
}

fn name_unknown_flag(errors: &str) -> Option<String> {
    let phrases = ["unknown flag: --", "flag provided but not defined: -"];
    let (_, rest) = phrases.iter().find_map(|phrase| errors.split_once(phrase))?;
    let flag = rest.split([' ', '"', '\\', '=', '\n']).next()?;
    let is_name =
        flag.len() <= MAX_FLAG_BYTES && flag.bytes().all(|it| it.is_ascii_lowercase() || it == b'-');
    Some(if is_name { format!("unknown flag: --{flag}") } else { "unknown flag".into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_has_no_text_of_the_log_but_the_name_of_a_flag() {
        for (log, cause) in [
            (
                "E1231 run.go:72] \"command failed\" err=\"failed to parse kubelet flag: unknown flag: --max-pod\"\n\
                 level=error msg=\"Shutdown request received: kubelet exited\"\nStarting k3s.service...",
                Some("unknown flag: --max-pod"),
            ),
            ("Error: unknown flag: --passwrd=swordfish", Some("unknown flag: --passwrd")),
            ("Error: unknown flag: --K10abc::server:swordfish", Some("unknown flag")),
            (
                "level=fatal msg=\"write /swordfish: No space left on device\"",
                Some("no space left on device"),
            ),
            ("level=fatal msg=\"swordfish is wrong\"", None),
            ("level=warning msg=\"permission denied\"", None),
        ] {
            assert_eq!(name_cause(log).as_deref(), cause, "{log}");
        }
    }
}
