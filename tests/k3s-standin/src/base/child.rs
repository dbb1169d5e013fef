//! Starts a Go program as a child process that ends with this one, even after SIGKILL.
//!
//! This binary starts itself as `child`, asks the kernel to be killed with its parent, and then becomes the program.

use nix::sys::signal::Signal;
use nix::unistd::getppid;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;
use tokio::process::Command;

/// While a Go program works, one of its threads sleeps for 20 µs again and again. On an emulated machine that takes a third
/// of etcd's processor time, so the kernel may wake it this much later.
const TIMER_SLACK_NS: u64 = 10_000_000;

pub fn command(program: &Path) -> std::io::Result<Command> {
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get().min(2));
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("child").arg(std::process::id().to_string()).arg(program);
    command.env_remove("NOTIFY_SOCKET").env("GOMAXPROCS", cores.to_string());
    command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    Ok(command)
}

/// The hidden subcommand `child PARENT PROGRAM ARGS…`. Returns only if it failed.
pub fn become_child(args: &[String]) -> std::io::Error {
    let [parent, program, rest @ ..] = args else {
        return std::io::Error::other("usage: PARENT PROGRAM [ARGS]");
    };
    // Without it, the program only needs more time.
    let _ = nix::sys::prctl::set_timerslack(TIMER_SLACK_NS);
    if let Err(e) = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL) {
        return e.into();
    }
    // the parent may have ended before the kernel got this request
    if getppid().to_string() != *parent {
        return std::io::Error::other("the parent is gone");
    }
    let failed = std::process::Command::new(program).args(rest).exec();
    std::io::Error::new(failed.kind(), format!("{program}: {failed}"))
}
