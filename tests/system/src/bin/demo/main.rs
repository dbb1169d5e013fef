//! `make demo`: `muster up` turns seven machines into a cluster on this host, in minutes. Then the server with the
//! virtual IP dies under a web application and is replaced, and the provisioner is switched off.

/// Runs `muster up`, and checks what its defaults give.
mod install;
/// What happens, and what it prints.
mod scenario;
/// Prints the machines' states.
mod screen;
/// The operator's shell for `--hold`.
mod shell;

use netns::stop;
use std::panic::catch_unwind;
use std::process::ExitCode;
use std::sync::OnceLock;

const HELP: &str = "\
Runs Muster's demo: a seven-machine cluster in containers on this host.

  demo            run the demo and exit
  demo --hold     keep the cluster running until Ctrl-C, so that you can explore it

`make demo` builds everything and starts it. `make lab` uses virtual machines with real firmware.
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
            eprintln!("demo: the only option is `--hold`\nhint: scripts/lab.sh has more options");
            return ExitCode::from(2);
        }
    };
    if let Err(error) = stop::install() {
        eprintln!("demo: {error:#}");
        return ExitCode::FAILURE;
    }
    // A fault is a panic with a readable message. While it unwinds, everything is switched off and logs are printed. The
    // message comes after those, where it is seen.
    static FIRST_FAULT: OnceLock<String> = OnceLock::new();
    std::panic::set_hook(Box::new(|fault| {
        FIRST_FAULT.get_or_init(|| fault.payload_as_str().unwrap_or("unknown error").into());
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
    if let Some(fault) = FIRST_FAULT.get() {
        eprintln!("\nThe demo failed: {fault}");
    }
    ExitCode::FAILURE
}
