//! The boot image. The agent's own code decides what an answer means, and whether a disk may be written.

use super::Site;
use super::machine::blank_machine::blank_status;
use super::machine::{Contents, Power, lease};
use super::service::{TRUST, through_wire};
use anyhow::Context;
use muster::context::Requester;
use muster_agent::init::decide::{self, BootFacts, Next};
use muster_agent::install::choose::{self, Candidate};
use muster_agent::install::claim;
use muster_protocol::class::Class;
use muster_protocol::condition::ConditionCode;
use muster_protocol::hello::{Answer, Hello, wait};
use muster_protocol::ids::{InstanceId, Number};
use muster_protocol::keys::SecretKey;
use muster_protocol::marker::{Marker, MarkerState, Slot};
use muster_protocol::order::Order;
use muster_protocol::removal::{EraseOrder, EraseProgress, EraseReport};
use muster_protocol::signed::Verified;
use muster_protocol::status::{State, Status};
use muster_protocol::sync::Report;

const ASK_INTERVAL_MS: u64 = 5_000;
const INSTALL_MS: u64 = 10_000;
const KERNEL: &str = "6.12";

#[derive(Clone)]
pub(crate) struct BootImage {
    /// When it takes its next step.
    pub(super) due: u64,
    began_ms: u64,
    key: SecretKey,
    pub(super) requester: Requester,
    /// It has not claimed this one yet.
    pub(crate) order: Option<Box<Verified<Order>>>,
    /// The node whose install it writes.
    writing: Option<usize>,
    given_up: Option<Number>,
    failure: Option<String>,
    /// It was told to treat its install as somebody's data.
    is_set_aside: bool,
}

impl Site {
    pub(super) fn start_boot_image(&mut self, at: usize) {
        let key = self
            .installed_on(at)
            .map_or(&self.machines[at].firmware_key, |id| &self.nodes[id].local.key)
            .clone();
        self.machines[at].power = Power::BootImage(Box::new(BootImage {
            due: self.now,
            began_ms: self.now,
            requester: Requester { key: key.public(), address: lease(at).into() },
            key,
            order: None,
            writing: None,
            given_up: None,
            failure: None,
            is_set_aside: false,
        }));
    }

    pub(super) fn run_boot_image(&mut self, at: usize) {
        let Power::BootImage(mut image) = std::mem::replace(&mut self.machines[at].power, Power::Off) else {
            return;
        };
        image.due = self.now + ASK_INTERVAL_MS;
        if let Some(id) = image.writing {
            self.nodes[id].marker.as_mut().unwrap().state = MarkerState::Installed;
            self.machines[at].disk.contents = Contents::Node(id);
            image.is_set_aside = false;
            self.report_progress(at, &image, State::Booting, None);
            return self.switch_on(at);
        }
        if let Some(order) = image.order.take().filter(|_| self.reaches_provisioner(at)) {
            image.failure = self.begin_install(at, &mut image, &order).err().map(|why| format!("{why:#}"));
            image.given_up = image.failure.is_some().then_some(order.get().number);
            self.report_progress(
                at,
                &image,
                if image.failure.is_some() { State::Failed } else { State::Installing },
                None,
            );
        } else {
            match self.ask_what_to_do(at, &image) {
                Some(Next::Boot { .. }) => {
                    self.report_progress(at, &image, State::Booting, None);
                    return self.start_node(self.installed_on(at).unwrap());
                }
                Some(Next::Install(order)) => {
                    image.order = Some(order);
                    image.due += self.faults.stop_delay_ms;
                }
                Some(Next::Erase(order)) if self.erase(at, &image, order.get()) => return,
                Some(Next::SetAside(_)) => {
                    image.key = self.machines[at].firmware_key.clone();
                    (image.is_set_aside, image.requester.key) = (true, image.key.public());
                }
                Some(Next::Wait { code: wait::DISMISSED, .. }) => return self.switch_on(at),
                Some(Next::Wait { reason, .. }) => {
                    self.report_progress(at, &image, State::Waiting, Some(reason))
                }
                Some(Next::Erase(_)) | None => {}
            }
        }
        self.machines[at].power = Power::BootImage(image);
    }

    /// `None` while it waits for an answer.
    fn ask_what_to_do(&mut self, at: usize, image: &BootImage) -> Option<Next> {
        let marker = self.marker_on(at).filter(|_| !image.is_set_aside).cloned();
        let uptime_ms = self.now - image.began_ms;
        let mut hello = Hello { marker: marker.as_ref().map(Marker::summary), uptime_ms, ..self.inspect(at) };
        let mut is_late = false;
        if let Some((id, summary)) = self.installed_on(at).zip(hello.marker.as_mut()) {
            let (node, system) = (&self.nodes[id], self.nodes[id].systems.confirmed());
            (summary.image, summary.uki, hello.seen) = (system.image, system.uki, node.numbers.seen());
            hello.inventory.disks[0].contents = None;
            // In a discovery window, the owner boots it from the network, and so with the newest agent.
            hello.capabilities.take_if(|_| node.systems.has_old_agent() && !self.service.is_discovering());
            is_late = uptime_ms >= if marker.as_ref()?.reinstall_pending { 600_000 } else { 10_000 };
        }
        let answer = (self.reaches_provisioner(at) && !is_late).then(|| {
            self.service.call(|core, now| {
                through_wire(&core.hello(now, &image.requester, &through_wire(&hello)).unwrap())
            })
        });
        let answer = match answer.flatten() {
            Some(Answer::Erase(_) | Answer::Removed(_)) if hello.capabilities.is_none() => Some(Answer::Boot),
            answer => answer,
        };
        let facts = BootFacts {
            trust: &TRUST,
            key: image.requester.fingerprint(),
            detected: Class::Generic,
            marker: marker.as_ref(),
            unbootable: None,
            kernel: KERNEL,
            build_id: None,
            given_up: image.given_up,
            delegation: 0,
            now: self.unix_s(at),
        };
        (is_late || answer.is_some()).then(|| decide::next(&facts, answer.as_ref()))
    }

    fn begin_install(
        &mut self,
        at: usize,
        image: &mut BootImage,
        verified: &Verified<Order>,
    ) -> anyhow::Result<()> {
        let order = verified.get();
        let answer =
            self.service.call(|core, now| core.claim(now, &image.requester, &claim::claim(order)).unwrap());
        let claimed =
            claim::verify_answer(answer.context("no answer")?, verified, &TRUST, Some(self.unix_s(at)))?;
        let disks = self.list_candidates(at);
        let disk = &choose::choose(&order.disk, &disks)?.disk;
        choose::not_data(disk, &claimed.manifest.get().data_disks)?;
        let marker = self.marker_on(at).filter(|_| disk.marker_order.is_some());
        let begin = choose::begin_by_marker(order, TRUST.cluster, marker)?;
        if matches!(begin, Some(choose::Begin::Done)) {
            image.writing = self.installed_on(at);
            return Ok(());
        }
        if begin.is_none() {
            choose::permit(order, disk, TRUST.cluster, disk.contents.as_ref().unwrap(), marker)?;
            self.check_image(order.image);
        }
        self.check_write(at, &order.disk);
        let id = self.add_node(at, image.key.clone(), claimed.manifest, Some(new_marker(order)));
        self.machines[at].disk.contents = Contents::Partial(id);
        (image.writing, image.due) = (Some(id), self.now + INSTALL_MS);
        Ok(())
    }

    fn list_candidates(&self, at: usize) -> Vec<Candidate> {
        self.inspect(at)
            .inventory
            .disks
            .into_iter()
            .map(|disk| Candidate { disk, in_use: Vec::new() })
            .collect()
    }

    /// Returns whether it is done.
    fn erase(&mut self, at: usize, image: &BootImage, order: &EraseOrder) -> bool {
        let progress = match choose::choose(&order.disk, &self.list_candidates(at)) {
            Ok(_) => EraseProgress::Done,
            Err(why) => EraseProgress::Failed { reason: why.to_string() },
        };
        let report = EraseReport { install: order.install, progress };
        let reply = self.service.call(|core, now| core.report_erase(now, &image.requester, &report).unwrap());
        let is_done = reply.is_some_and(|it| it.is_accepted) && report.progress == EraseProgress::Done;
        if is_done {
            self.check_write(at, &order.disk);
            self.machines[at].disk.contents = Contents::Empty;
            self.machines[at].firmware_key = self.new_key();
        }
        is_done
    }

    fn report_progress(&mut self, at: usize, image: &BootImage, state: State, reason: Option<String>) {
        let marker = self.marker_on(at).filter(|_| !image.is_set_aside);
        let failure = image.failure.iter().map(|text| ConditionCode::InstallFailed.because(text));
        let conditions =
            failure.chain(reason.map(|text| ConditionCode::InstallWaits.because(text))).collect();
        let status = Status {
            node: marker.map(|it| it.node.clone()),
            boot: InstanceId((image.began_ms + at as u64).to_be_bytes()),
            sequence: self.now,
            uptime_ms: self.now - image.began_ms,
            capabilities: self.inspect(at).capabilities,
            ..blank_status(image.requester.fingerprint(), state)
        };
        let installed = marker.filter(|it| it.state == MarkerState::Installed).map(|it| it.order);
        let report = Report { status: status.with_conditions(conditions), installed, log: Vec::new() };
        if self.reaches_provisioner(at) {
            self.service.call(|core, now| core.report(now, &image.requester, &report).unwrap());
        }
    }
}

fn new_marker(order: &Order) -> Marker {
    let slot = Slot {
        image: order.image,
        uki: order.uki,
        uki_name: String::new(),
        kernel_release: KERNEL.into(),
        written: 1,
        tries_left: 0,
        good: true,
        version: None,
        built_at: None,
        build_id: None,
    };
    Marker {
        sequence: 0,
        cluster: TRUST.cluster,
        node: order.node.clone(),
        key: order.key,
        order: order.number,
        state: MarkerState::Installing,
        slots: [Some(slot), None],
        trial: None,
        reinstall_pending: false,
        newer: false,
    }
}
