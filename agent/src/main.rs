//! Boots the machine if this is PID 1. Otherwise runs one command.

use muster_agent::adopt;
use muster_agent::cli::{self, Command, HELP};
use muster_agent::init::{self, coldplug};
use muster_agent::log::Log;
use muster_agent::node::k3s::gate;
use muster_agent::tasks::block_on;
use muster_agent::update::guard;
use std::process::ExitCode;

fn main() -> ExitCode {
    // Keeps these texts in the program file, where `muster image build` reads them.
    std::hint::black_box((
        muster_protocol::capability::EMBEDDED_LIST,
        muster_protocol::compat::PROGRAM_MARKS,
    ));
    if std::process::id() == 1 {
        init::run();
    }
    let mut arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());
    let name = arguments.next();
    if name.as_deref() == Some(guard::NAME) {
        guard::run();
        return ExitCode::SUCCESS;
    }
    if name.as_deref() == Some(coldplug::MODPROBE) {
        arguments.filter(|argument| !argument.starts_with('-')).for_each(|name| coldplug::modprobe(&name));
        return ExitCode::SUCCESS;
    }
    let command = match cli::parse(std::env::args_os().skip(1)) {
        Ok(command) => command,
        Err(error) => {
            eprint!("muster-agent: {error}\n{HELP}");
            return ExitCode::from(2);
        }
    };
    match run(command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("muster-agent: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command) -> anyhow::Result<()> {
    if matches!(command, Command::Adopt(_) | Command::Leave { .. } | Command::Recover(_) | Command::Node(_)) {
        Log::to_stderr().install();
    }
    match command {
        Command::Detect { root } => print!("{}", cli::detected(&root)?),
        Command::Adopt(options) => adopt::adopt(&options)?,
        Command::Leave { root, yes } => adopt::leave(&root, yes)?,
        Command::Recover(options) => gate::recover::recover(&options)?,
        Command::Node(options) => block_on(adopt::run_service(options))?,
        Command::K3sGate { root } => block_on(gate::run_once(&root))?,
        Command::K3sHandover { root } => block_on(muster_agent::node::handover::hand_over(&root))?,
        Command::VipCheck { root, vip } => block_on(muster_agent::node::vip::check(&root, vip))?,
        Command::Status { root } => print!("{}", cli::last_status(&root)?),
        Command::Version => println!("muster-agent {}", env!("CARGO_PKG_VERSION")),
        Command::Help => print!("{HELP}"),
    }
    Ok(())
}
