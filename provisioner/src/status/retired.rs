//! The retired machines that were heard since the provisioner started, and the cluster's warnings about them.

use crate::context::{Now, Requester};
use crate::machines::former_nodes::Retirement;
use crate::store::rows::{ERASURES, KEYS, erasure_key};
use crate::store::{Read, StoreError};
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::ids::{InstanceId, Number};
use muster_protocol::inventory::Disk;
use muster_protocol::keys::Fingerprint;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// How long a silent machine counts as switched on. It normally asks every five seconds.
const GONE_MS: u64 = 60_000;

/// Each key has an install order, which limits their number.
#[derive(Default)]
pub struct RetiredMachines(BTreeMap<Fingerprint, RetiredMachine>);

pub struct RetiredMachine {
    pub retirement: Retirement,
    address: IpAddr,
    heard_mono_ms: u64,
    pub state: RetiredState,
    /// The number and boot of the command that has sent it to its boot image, until it waits there.
    pub reboot: Option<(Number, InstanceId)>,
}

pub enum RetiredState {
    RunsOldSystem,
    /// It stays in its boot image. `disk` has its install, unless that cannot be singled out.
    Waits {
        disk: Option<Box<Disk>>,
    },
}

impl RetiredMachines {
    pub fn note(
        &mut self,
        now: Now,
        from: &Requester,
        retirement: Retirement,
        state: RetiredState,
    ) -> &mut RetiredMachine {
        let key = from.fingerprint();
        let reboot = self.0.remove(&key).and_then(|before| before.reboot);
        let machine =
            RetiredMachine { retirement, address: from.address, heard_mono_ms: now.mono_ms, state, reboot };
        self.0.entry(key).or_insert(machine)
    }

    pub fn forget(&mut self, key: Fingerprint) {
        self.0.remove(&key);
    }

    pub fn contains(&self, key: Fingerprint) -> bool {
        self.0.contains_key(&key)
    }

    /// The machine with this key, if it is switched on, and was not admitted again.
    pub fn find_present(
        &self,
        view: &impl Read,
        now: Now,
        key: Fingerprint,
    ) -> Result<Option<&RetiredMachine>, StoreError> {
        let is_admitted = view.get(KEYS, &key.to_string())?.is_some();
        Ok(self
            .0
            .get(&key)
            .filter(|it| !is_admitted && now.mono_ms.saturating_sub(it.heard_mono_ms) <= GONE_MS))
    }

    pub(super) fn to_conditions(&self, view: &impl Read, now: Now) -> Result<Vec<Condition>, StoreError> {
        let mut found = Vec::new();
        for key in self.0.keys() {
            // An erase has its own warning.
            let erasure = view.get(ERASURES, &erasure_key(*key))?;
            if !erasure.is_some_and(|row| row.state.is_open() || row.state.is_done()) {
                found.extend(self.find_present(view, now, *key)?.map(RetiredMachine::to_condition));
            }
        }
        Ok(found)
    }
}

impl RetiredMachine {
    pub fn to_condition(&self) -> Condition {
        let Retirement { order, successor, is_complete } = &self.retirement;
        let (doing, hint) = match self.state {
            // etcd may still need its vote, so nobody is told to turn it off.
            _ if !is_complete => {
                ("is switched on".into(), format!("wait until the new {successor} is installed"))
            }
            RetiredState::RunsOldSystem => (
                format!("runs its old system, which may take the address of {successor}"),
                "turn it off; it can be erased after a network boot in a discovery window".into(),
            ),
            RetiredState::Waits { .. } => (
                "waits in its boot image; its disk holds cluster secrets".into(),
                format!("turn it off; or muster node erase {}", order.key),
            ),
        };
        let message = format!("the retired machine that was {}, at {}, {doing}", order.node, self.address);
        ConditionCode::RetiredMachine.because(message).with_hint(hint)
    }
}
