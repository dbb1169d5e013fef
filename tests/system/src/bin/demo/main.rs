//! `make demo`: the seven machines of `examples/cluster.toml` become a cluster on this computer, in minutes. Then a server
//! loses its disk under a web application, and the provisioner is switched off.

/// What happens, and what a person reads.
mod scenario;
/// Prints the machines' states.
mod screen;
/// The operator's shell for `--hold`.
mod shell;

use netns::stop;
use std::panic::catch_unwind;
use std::process::ExitCode;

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
    match catch_unwind(|| scenario::run(hold)) {
        Ok(Some(())) => return ExitCode::SUCCESS,
        Ok(None) => eprintln!("hint: run `make demo` as root; it installs what is missing"),
        Err(_) => {}
    }
    if stop::requested() {
        eprintln!("\nStopped. All machines are off.");
        return ExitCode::from(130);
    }
    ExitCode::FAILURE
}
