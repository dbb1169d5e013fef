//! `make demo`: the seven machines of `examples/cluster.toml` become a cluster on this computer, in minutes. Then a server
//! loses its disk under a web application, and the provisioner is switched off.

/// Prints the machines' states.
mod screen;
/// The operator's shell for `--hold`.
mod shell;
/// What happens, and what a person reads.
mod story;

use netns::stop;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use system_tests::machine::folder_for_disks;

const HELP: &str = "\
Runs Muster's demo: a cluster of seven machines on this computer.

  demo            ends by itself
  demo --hold     keeps the cluster running until Ctrl-C, to look around

`make demo` builds everything and starts it. `make lab` has machines with real firmware.
";

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let hold = match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => false,
        ["--hold"] => true,
        ["--help" | "-h"] => {
            print!("{HELP}");
            return ExitCode::SUCCESS;
        }
        _ => {
            eprintln!(
                "demo: it only knows `--hold`\nhint: scripts/lab.sh has options for machines with real firmware"
            );
            return ExitCode::from(2);
        }
    };
    if !netns::able(&["dnsmasq", "ethtool", "losetup", "mke2fs", "e2fsck", "ssh", "ssh-keygen", "strip"]) {
        eprintln!("hint: run `make demo` as root; it installs what is missing");
        return ExitCode::FAILURE;
    }
    if let Err(error) = stop::install() {
        eprintln!("demo: {error:#}");
        return ExitCode::FAILURE;
    }
    // A fault is a panic with a message that a person can read. Everything is switched off while it unwinds.
    std::panic::set_hook(Box::new(|fault| {
        if !stop::requested() {
            eprintln!("\nThe demo failed: {}", fault.payload_as_str().unwrap_or("for an unknown reason"));
        }
    }));
    let folder = folder_for_disks();
    let told = catch_unwind(AssertUnwindSafe(|| story::tell(folder.path(), hold)));
    if told.is_ok() {
        return ExitCode::SUCCESS;
    }
    if stop::requested() {
        eprintln!("\nStopped. All machines are off.");
        return ExitCode::from(130);
    }
    eprintln!("Until the next run, all logs are in {}", folder.keep().display());
    ExitCode::FAILURE
}
