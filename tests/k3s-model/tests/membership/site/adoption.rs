//! `muster adopt`: the requests of the command and of the new agent, without SSH.

use super::Site;
use super::machine::blank_machine::blank_status;
use super::machine::{Contents, lease};
use super::service::TRUST;
use muster::api::admission::Approve;
use muster::api::node::NodeAction;
use muster::api::routes;
use muster::context::Requester;
use muster_protocol::hello::{Answer, Hello, HighestSeen};
use muster_protocol::signed::{Recipient, SignedBy};
use muster_protocol::status::{State, Status};
use muster_protocol::sync::SyncRequest;

impl Site {
    pub(super) fn adopt(&mut self, place: usize) -> Result<(), String> {
        let (at, name) = (self.holder(place), self.name(place));
        if self.is_off(at)
            || !self.reaches_provisioner(at)
            || !self.keeps_system(place)
            || self.machines[at].disk.contents == Contents::Dead
        {
            return Err("ssh fails".into());
        }
        let key = self.machines[at].firmware_key.clone();
        let from = Requester { key: key.public(), address: lease(at).into() };
        if self.service.row(&name).key().is_some_and(|old| old != from.fingerprint()) {
            return self.act(place, NodeAction::Remove).map(drop);
        }
        let hello = Hello { adopted: true, ..self.inspect(at) };
        self.service.call(|core, now| core.hello(now, &from, &hello).unwrap());
        self.ask_at(routes::APPROVE, &name, &Approve { key: from.fingerprint(), replace: false })?;
        if let Some(Answer::Wait(wait)) =
            self.service.call(|core, now| core.hello(now, &from, &hello).unwrap())
        {
            return Err(wait.reason);
        }
        if self.installed_on(at).is_some() {
            return Ok(());
        }
        let status = Status { adopted: true, ..blank_status(from.fingerprint(), State::Waiting) };
        let request = SyncRequest::new(status, HighestSeen::default());
        let manifest = self.service.call(|core, now| core.sync(now, &from, &request).unwrap().manifest);
        let manifest =
            manifest.flatten().ok_or("no manifest")?.verify(SignedBy::Online(&TRUST), &Recipient::default());
        let id = self.add_node(at, key, manifest.unwrap(), None);
        self.machines[at].disk.contents = Contents::Node(id);
        self.start_node(id);
        Ok(())
    }

    pub(super) fn keeps_system(&self, place: usize) -> bool {
        self.entry(place).os.word() == "keep"
    }

    /// The agent is gone with its key, and the machine has only its own system.
    pub(super) fn reset_own_system(&mut self, at: usize) {
        self.power_cycle(at);
        self.machines[at].disk.contents = Contents::Foreign;
        self.machines[at].firmware_key = self.new_key();
    }
}
