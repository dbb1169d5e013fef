//! Runs the installer in a thread of its own. Its progress and its claim go through a channel to the calling
//! thread, which talks to the provisioner.

use super::machine::Machine;
use crate::detect::disks;
use crate::disk::plan::Sizes;
use crate::efi::efivars::{self, Efivars};
use crate::install::env::{MachineEnv, workers};
use crate::install::failed::Failed;
use crate::install::run::{Event, Job, run};
use crate::net::fetch::Http;
use crate::net::find::Found;
use crate::talk::Provisioner;
use anyhow::Context;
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
    Claim(Box<Claim>, answers::Sender<anyhow::Result<ClaimAnswer>>),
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
            let workers = workers();
            let job = Job { order, trust: &trust, key: &key, arch, sizes: Sizes::STANDARD, workers, now };
            let mut target = MachineEnv {
                root: "/".into(),
                claim: &|claim| claim_over(&sender, claim),
                disks: &|| disks::read(Path::new("/")),
                artifacts: Http::new(found.http),
                variables: Efivars::at(Path::new("/"), efivars::GLOBAL),
            };
            run(&job, &mut target, &mut |event| {
                // An error means that PID 1 no longer listens, because it is about to reboot.
                let _gone = sender.send(InstallerMessage::Event(event));
            })
        });
        background.run(listen(machine, &mut provisioner, messages));
        worker.join()
    });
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
    let installed = done.is_ok().then(|| order.get().number);
    if let Err(error) = background.run(machine.report(&mut provisioner, None, installed)) {
        // After the reboot, `hello` sends the marker, which contains the same.
        tracing::warn!("cannot send the last report: {error:#}");
    }
    machine.background = Some(background);
    done
}

fn claim_over(ask: &mpsc::UnboundedSender<InstallerMessage>, claim: &Claim) -> anyhow::Result<ClaimAnswer> {
    let (answer, answered) = answers::channel();
    let gone = "the connection to the provisioner was closed";
    ask.send(InstallerMessage::Claim(Box::new(claim.clone()), answer)).ok().context(gone)?;
    answered.recv().ok().context(gone)?
}

/// Handles messages until the installer's thread ends.
async fn listen(
    machine: &mut Machine,
    provisioner: &mut Provisioner,
    mut messages: mpsc::UnboundedReceiver<InstallerMessage>,
) {
    let mut last_push = Instant::now();
    let mut step: Option<Progress> = None;
    while let Some(one) = messages.recv().await {
        let push = match one {
            InstallerMessage::Claim(claim, answer) => {
                let answered = provisioner.claim(&claim).await;
                // An error means that the installer no longer waits.
                let _gone = answer.send(answered.map_err(Into::into));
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
            if let Err(error) = machine.report(provisioner, step.clone(), None).await {
                tracing::debug!("cannot send a report: {error:#}");
            }
        }
    }
}
