//! Runs the installer in a thread of its own. Its progress and its claim go through a channel to the calling
//! thread, which talks to the provisioner.

use super::machine::Machine;
use super::ports::port_to;
use crate::detect::disks;
use crate::install::env::{Caller, MachineEnv};
use crate::install::failed::Failed;
use crate::install::plan::Sizes;
use crate::install::run::{Event, Job, run};
use crate::net::find::Found;
use crate::state::uptime_ms;
use crate::talk::Provisioner;
use anyhow::Context;
use muster_protocol::inventory::Disk;
use muster_protocol::order::Order;
use muster_protocol::signed::Verified;
use muster_protocol::status::{Progress, State};
use muster_protocol::sync::{Claim, ClaimAnswer};
use std::path::Path;
use std::sync::mpsc as answers;
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant};

enum InstallerMessage {
    Event(Event),
    Claim(Box<Claim>, answers::Sender<Result<ClaimAnswer, String>>),
}

/// How often progress within a step is reported. Finished steps are reported at once.
const PUSH: Duration = Duration::from_secs(1);

/// Installs. After success, the machine must reboot.
pub(super) fn install(
    machine: &mut Machine,
    order: &Verified<Order>,
    mut provisioner: Box<Provisioner>,
    found: Found,
) -> anyhow::Result<()> {
    if let Some(own_disk) = &mut machine.own_disk {
        own_disk.release()?;
    }
    machine.coldplug.load("ext4");
    machine.failure = None;
    machine.show(State::Installing, None);
    let (trust, key) = (machine.trust()?.clone(), machine.key()?.secret.clone());
    let (arch, now) = (machine.inventory()?.arch, Some(super::earliest_time::now(&trust)));
    let background = machine.background.take().context("the network was not started")?;
    let (sender, messages) = mpsc::unbounded_channel();

    let done = std::thread::scope(|scope| {
        let worker = scope.spawn(move || -> Result<(), Failed> {
            let workers = std::thread::available_parallelism().map_or(1, |cpus| cpus.get().min(4));
            let job = Job { order, trust: &trust, key: &key, arch, sizes: Sizes::STANDARD, workers, now };
            let caller = ChannelCaller { ask: sender.clone() };
            let mut target = MachineEnv::new("/".into(), found.http, caller);
            run(&job, &mut target, &mut |event| {
                // An error means that PID 1 no longer listens, because it is about to reboot.
                let _gone = sender.send(InstallerMessage::Event(event));
            })
        });
        background.run(listen(machine, &mut provisioner, found, messages));
        worker.join()
    });
    machine.background = Some(background);
    let done = match done {
        Ok(done) => done.map_err(anyhow::Error::new),
        // Normally the panic hook has already rebooted the machine. Tests have no such hook.
        Err(_) => Err(anyhow::anyhow!("the installer panicked")),
    };
    match &done {
        Ok(()) => machine.show(State::Booting, Some("installed; restarting from the disk")),
        Err(error) => {
            machine.failure = Some(format!("{error:#}"));
            machine.attempts.failed(order.get().number, error.downcast_ref::<Failed>());
            // The installer may have changed the disks, so their contents must be read again.
            machine.forget_contents();
            machine.show(State::Failed, None);
        }
    }
    last_report(machine, &mut provisioner, found, done.is_ok().then(|| order.get().number));
    done
}

/// Connects the installer's thread to PID 1.
struct ChannelCaller {
    ask: mpsc::UnboundedSender<InstallerMessage>,
}

impl Caller for ChannelCaller {
    fn claim(&mut self, claim: &Claim) -> Result<ClaimAnswer, String> {
        claim_over(&self.ask, claim)
    }

    fn disks(&mut self) -> Vec<Disk> {
        disks::read(Path::new("/"))
    }

    /// Does nothing: PID 1 sends the last report, then reboots.
    fn reboot(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

fn claim_over(ask: &mpsc::UnboundedSender<InstallerMessage>, claim: &Claim) -> Result<ClaimAnswer, String> {
    let (answer, answered) = answers::channel();
    let gone = |_| "the connection to the provisioner was closed".to_owned();
    ask.send(InstallerMessage::Claim(Box::new(claim.clone()), answer)).map_err(|_| gone(()))?;
    answered.recv().map_err(|_| gone(()))?
}

/// Handles messages until the installer's thread ends.
async fn listen(
    machine: &mut Machine,
    provisioner: &mut Provisioner,
    found: Found,
    mut messages: mpsc::UnboundedReceiver<InstallerMessage>,
) {
    let mut last_push = Instant::now();
    let mut step: Option<Progress> = None;
    while let Some(one) = messages.recv().await {
        let push = match one {
            InstallerMessage::Claim(claim, answer) => {
                let answered = provisioner.claim(&claim).await;
                // An error means that the installer no longer waits.
                let _gone = answer.send(answered.map_err(|error| format!("{:#}", anyhow::Error::new(error))));
                false
            }
            InstallerMessage::Event(Event::Note(note)) => {
                tracing::info!("{note}");
                false
            }
            InstallerMessage::Event(Event::Progress(progress)) => {
                let new = step.as_ref().is_none_or(|step| step.step != progress.step);
                if new {
                    tracing::info!("step {} begins", progress.step);
                }
                step = Some(progress);
                new || last_push.elapsed() >= PUSH
            }
            InstallerMessage::Event(Event::Done(stage)) => {
                tracing::info!("step {} done in {} ms", stage.step, stage.ms);
                machine.timeline.push(stage);
                true
            }
        };
        if push {
            last_push = Instant::now();
            push_report(machine, provisioner, found, step.clone()).await;
        }
    }
}

/// Sends a report of the installer's progress. A failure is only logged.
async fn push_report(
    machine: &mut Machine,
    provisioner: &mut Provisioner,
    found: Found,
    step: Option<Progress>,
) {
    let mac = port_to(&machine.ports(), Some(found.api.ip())).map(|port| port.mac);
    let sent = match machine.report(step, mac) {
        Ok(report) => provisioner.report(&report).await.map(drop).map_err(anyhow::Error::new),
        Err(error) => Err(error),
    };
    if let Err(error) = sent {
        tracing::debug!("cannot send a report: {error:#}");
    }
}

fn last_report(
    machine: &mut Machine,
    provisioner: &mut Provisioner,
    found: Found,
    installed: Option<muster_protocol::ids::Number>,
) {
    let Some(background) = machine.background.take() else { return };
    background.run(async {
        let mac = port_to(&machine.ports(), Some(found.api.ip())).map(|port| port.mac);
        let Ok(mut report) = machine.report(None, mac) else { return };
        report.installed = installed.or(report.installed);
        if let Err(error) = provisioner.report(&report).await {
            // After the reboot, `hello` sends the marker, which contains the same.
            tracing::warn!(%error, at = uptime_ms(), "cannot send the last report");
        }
    });
    machine.background = Some(background);
}
