//! Reads the command line and runs the command: `k3s server|agent|kubectl|etcd-snapshot|--version`.

use crate::base::log::say;
use crate::base::paths::{DEFAULT_DATA_DIR, Paths};
use crate::base::settings::{Role, Settings, UNKNOWN_FLAG, Written, check_keys, read_files, read_flags};
use crate::base::{child, log, unpack, version};
use crate::etcd::locate;
use crate::kubernetes::programs;
use crate::server::state::End;
use crate::{kubectl, server, snapshot, worker};
use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;

const USAGE: &str = "usage: k3s server|agent [--KEY[=VALUE] …] | kubectl … | etcd-snapshot save|prune … | --version\n\
                     This is a stand-in for k3s (docs/testing.md).";

/// Runs the command, and returns the exit status.
pub fn run(args: Vec<OsString>) -> i32 {
    let args: Vec<String> = args.into_iter().map(|a| a.to_string_lossy().into_owned()).collect();
    let called = args.first().map(PathBuf::from).and_then(|p| Some(p.file_name()?.to_str()?.to_owned()));
    let rest = args.get(1..).unwrap_or_default();
    // the real k3s is also linked as kubectl
    let (verb, rest) = match rest.split_first() {
        _ if called.as_deref() == Some("kubectl") => ("kubectl", rest),
        Some((verb, rest)) => (verb.as_str(), rest),
        None => ("", rest),
    };
    if unpack::COMMANDS.contains(&verb)
        && let Err(e) = unpack_for(rest)
    {
        return End::Fatal(format!("Error: {e:#}")).report();
    }
    match verb {
        "server" => serve(Role::Server, rest),
        "agent" => serve(Role::Agent, rest),
        "kubectl" => kubectl(rest),
        "etcd-snapshot" => match file_settings(&[]) {
            Ok(written) => inside(snapshot::run(rest, &written, &paths(data_dir(&written)))),
            Err(e) => End::Fatal(format!("Error: {e:#}")).report(),
        },
        "--version" | "-v" => print_version(),
        "child" => {
            eprintln!("child: {}", child::become_child(rest));
            1
        }
        _ => {
            eprintln!("{USAGE}");
            2
        }
    }
}

fn kubectl(args: &[String]) -> i32 {
    let Some(bundle) = programs::bundle() else { return inside(kubectl::run::run(args, &paths(None))) };
    eprintln!("kubectl: {}", programs::become_kubectl(&bundle, &paths(None), args));
    1
}

/// As in k3s, `data-dir` comes from the flags or the files, and mistakes in them are left to the command.
fn unpack_for(args: &[String]) -> anyhow::Result<PathBuf> {
    let mut written = file_settings(args).or_else(|_| file_settings(&[])).unwrap_or_default();
    written.extend(read_flags(args).unwrap_or_default());
    unpack::bin(&paths(data_dir(&written)), &version::release(version::exe_dir().as_deref()))
}

fn serve(role: Role, args: &[String]) -> i32 {
    let word = match role {
        Role::Server => "server",
        Role::Agent => "agent",
    };
    note_start(word);
    let release = version::release(version::exe_dir().as_deref());
    log::info(&format!("Starting k3s {release} (stand-in)"));
    let (settings, paths) = match settings(role, args) {
        Ok(both) => both,
        Err(e) => return End::Fatal(format!("Error: {e:#}")).report(),
    };
    inside(async {
        match role {
            Role::Server => server::run::run(settings, paths, &release).await.report(),
            Role::Agent => worker::run::run(settings, paths, &release).await.report(),
        }
    })
}

fn settings(role: Role, args: &[String]) -> anyhow::Result<(Settings, Paths)> {
    let mut written = file_settings(args)?;
    for key in check_keys(&mut written, role)? {
        log::warn(&format!("Unknown flag --{key} found in config.yaml, skipping\n"));
    }
    let mut flags = read_flags(args)?;
    if let Some(key) = check_keys(&mut flags, role)?.first() {
        anyhow::bail!("{UNKNOWN_FLAG}{key}");
    }
    written.extend(flags);
    if let Ok(token) = std::env::var("K3S_TOKEN") {
        written.entry("token".into()).or_insert(vec![token]);
    }
    Ok((Settings::meant(&written)?, paths(data_dir(&written))))
}

fn file_settings(args: &[String]) -> anyhow::Result<Written> {
    let flags = read_flags(args)?;
    let named = flags.get("config").and_then(|v| v.last()).map(PathBuf::from);
    read_files(&named.unwrap_or_else(|| paths(None).rooted("/etc/rancher/k3s/config.yaml")))
}

fn data_dir(written: &Written) -> Option<&str> {
    written.get("data-dir").and_then(|v| v.last()).map(String::as_str)
}

/// K3S_STANDIN_ROOT is put before /etc/rancher, /var/lib/rancher and /run/k3s. The real k3s does not have it.
fn paths(data_dir: Option<&str>) -> Paths {
    let root = std::env::var_os("K3S_STANDIN_ROOT").map_or_else(|| PathBuf::from("/"), PathBuf::from);
    Paths::new(&root, Some(data_dir.unwrap_or(DEFAULT_DATA_DIR)))
}

fn print_version() -> i32 {
    let exe_dir = version::exe_dir();
    let etcd = match locate::find(exe_dir.as_deref()) {
        Some(etcd) => format!("{} ({})", locate::version(&etcd), etcd.display()),
        None => "not found".to_owned(),
    };
    say!("{}", version::text(&version::release(exe_dir.as_deref()), &etcd, programs::bundle().is_some()));
    0
}

/// Writes one line for each start, so that tests can count them.
fn note_start(word: &str) {
    let Some(file) = std::env::var_os("K3S_STANDIN_EXEC_LOG") else { return };
    let opened = std::fs::OpenOptions::new().append(true).create(true).open(&file);
    let line = format!("{} {} {word}\n", crate::base::clock::rfc3339_now(), std::process::id());
    if let Err(e) = opened.and_then(|mut f| f.write_all(line.as_bytes())) {
        log::warn(&format!("cannot count this start: {e}"));
    }
}

/// Runs the work in a single thread.
fn inside(work: impl Future<Output = i32>) -> i32 {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => tokio::task::LocalSet::new().block_on(&runtime, work),
        Err(e) => End::Fatal(format!("cannot start the runtime: {e}")).report(),
    }
}
