//! `lab up` and `lab run`: starts a LAN with machines, and prints their consoles. `lab up` reads commands from stdin
//! until Ctrl-C, `lab run` runs one program.

use crate::arguments::Up;
use crate::fleet;
use crate::site::start_services;
use crate::trial::shell;
use anyhow::{Context, Result, bail};
use netns::stop;
use rig::guest::{Echo, First, Guest};
use rig::lan::Lan;
use rig::wait::{clock_ms, poll_every};
use std::io::BufRead;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const ACTIONS: &str = "\
commands: on NAME | off NAME | cut NAME [SEED] (power) | unplug NAME | plug NAME (cable) | loss NAME PERCENT
          net-first NAME | disk-first NAME | say NAME WORDS.. (waits for them on its console) | list | quit";

/// Returns the exit code of `lab`.
pub fn run(asked: &Up, command: &[std::ffi::OsString]) -> Result<u8> {
    let folder = std::path::absolute(&asked.folder)?;
    let all = fleet::read(&asked.config)?;
    let specs = fleet::specs(&all, &fleet::pick(all.clone(), &asked.only)?)?;
    let mut lan = Lan::new(&folder)?;
    start_services(&mut lan, true)?;
    let provisioner = asked.provisioner.as_ref().map(|command| shell(&lan, command, &folder)).transpose()?;
    let mut machines = Vec::new();
    let started = clock_ms();
    for spec in specs {
        let name = spec.name.clone();
        let mut machine = Guest::new(&lan, &folder, spec)?;
        machine.echo(Echo(Arc::new(move |line| {
            println!("{:8.3} {name:12} {}", line.at_ms.saturating_sub(started) as f64 / 1000.0, line.text);
        })));
        machines.push(machine);
    }
    if !asked.off {
        machines.iter_mut().try_for_each(|machine| machine.power_on())?;
    }
    eprintln!("lab: {} machines on the LAN {}, files in {}", machines.len(), lan.prefix(), folder.display());
    let code = if let [program, arguments @ ..] = command {
        run_program(&lan, program, arguments)?
    } else {
        eprintln!("{ACTIONS}");
        read_actions(&mut machines);
        0
    };
    drop(machines);
    drop(provisioner);
    Ok(code)
}

/// Runs the program of `lab run` at the provisioner's place in the LAN, with our terminal.
fn run_program(lan: &Lan, program: &std::ffi::OsStr, arguments: &[std::ffi::OsString]) -> Result<u8> {
    let mut command = lan.provisioner().command(program);
    let mut child =
        command.args(arguments).stdin(Stdio::inherit()).spawn().context("starting the program")?;
    // It is in our process group, so Ctrl-C at the terminal ends it, too. If only we get a SIGTERM, it ends with the
    // LAN.
    let status = poll_every(Duration::from_millis(100), || Ok(child.try_wait()?))?;
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}

fn read_actions(machines: &mut [Guest]) {
    let lines = typed_lines();
    // Without stdin, it runs until a signal comes.
    while stop::pause(Duration::from_millis(100)).is_ok() {
        for line in lines.try_iter() {
            if line.trim() == "quit" {
                return;
            }
            // After a typing mistake, it goes on.
            if let Err(error) = apply(&line, machines) {
                eprintln!("lab: {error:#}");
            }
        }
    }
}

fn apply(line: &str, machines: &mut [Guest]) -> Result<()> {
    let find = Guest::find;
    match *line.split_whitespace().collect::<Vec<_>>() {
        [] => {}
        ["on", name] => find(machines, name)?.power_on()?,
        ["off", name] => find(machines, name)?.shut_down(Duration::from_secs(180))?,
        ["cut", name] => apply(&format!("cut {name} {}", clock_ms()), machines)?,
        ["cut", name, seed] => {
            for cut in find(machines, name)?.power_cut(seed.parse().context("seed")?)? {
                eprintln!("lab: {name}: {cut:?}");
            }
        }
        ["unplug", name] => find(machines, name)?.cut_link()?,
        ["plug", name] => find(machines, name)?.plug_link()?,
        ["loss", name, percent] => find(machines, name)?.lose_packets(percent.parse().context("percent")?)?,
        ["net-first", name] => find(machines, name)?.try_first(First::Network),
        ["disk-first", name] => find(machines, name)?.try_first(First::Disk),
        ["say", name, ref words @ ..] if !words.is_empty() => {
            let line = find(machines, name)?.wait_console(&words.join(" "), Duration::from_secs(600))?;
            eprintln!("lab: {name}: {}", line.text);
        }
        ["list"] => {
            for machine in machines {
                let power = if machine.is_on() { "on" } else { "off" };
                eprintln!("{:12} {power:3} {:?}", machine.name(), machine.disk(0)?.counters()?);
            }
        }
        _ => bail!("unknown command `{line}`\n{ACTIONS}"),
    }
    Ok(())
}

/// Reads stdin line by line. The thread ends with the process, because a read of stdin cannot be cancelled.
fn typed_lines() -> Receiver<String> {
    let (send, receive) = channel();
    let _ = std::thread::Builder::new().name("stdin".into()).spawn(move || {
        for line in std::io::stdin().lock().lines() {
            let Ok(line) = line else { break };
            if send.send(line).is_err() {
                break;
            }
        }
    });
    receive
}
