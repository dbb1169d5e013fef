//! Makes install orders, and records who claims and finishes them. `cluster::install_rules` decides about them.

use crate::cluster::change::permission::{has_left, may_install};
use crate::cluster::evidence::DeclaredServer;
use crate::cluster::install_rules::{self, ClaimOutcome, Replacement};
use crate::config::meant::MachineConfig;
use crate::core::nodes::manifest::{Image, VALID_S};
use crate::core::nodes::versions;
use crate::core::{Core, CoreError, Now, Requester, events, machine_row, name_of};
use crate::store::rows::{AdmissionMethod, AdmittedKey, MACHINES, ORDERS, OrderRow, OrderState, number_key};
use crate::store::{Read, StoreError, Tx};
use muster_protocol::class::{Class, DmiRule, classify};
use muster_protocol::hello::MarkerSummary;
use muster_protocol::ids::{ClusterId, NodeName, Number, Role};
use muster_protocol::inventory::{DiskId, Inventory};
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::{Order, Wipe};
use muster_protocol::signed::Signed;
use muster_protocol::sync::{self as wire_sync, ClaimAnswer};
use muster_protocol::wire;

/// The disk that the marker's order was for.
pub(in crate::core) fn installed_disk(
    view: &impl Read,
    name: &NodeName,
    marker: Option<&MarkerSummary>,
) -> Result<Option<DiskId>, StoreError> {
    let Some(marker) = marker else { return Ok(None) };
    let order = view.get(ORDERS, &number_key(marker.order))?;
    Ok(order.filter(|row| row.order.node == *name).map(|row| row.order.disk))
}

pub(in crate::core) struct NewOrder<'a> {
    pub(in crate::core) machine: &'a MachineConfig,
    pub(in crate::core) key: Fingerprint,
    pub(in crate::core) disk: DiskId,
    pub(in crate::core) wipe: Wipe,
    pub(in crate::core) replaces: Option<Number>,
    pub(in crate::core) image: Image,
    pub(in crate::core) by: Option<Fingerprint>,
}

impl Core {
    /// Whether this admitted machine counts as a server: whoever took a server's place in an admission window has to
    /// install first.
    pub(in crate::core) fn is_server(&self, view: &impl Read, name: &NodeName) -> Result<bool, StoreError> {
        let declared = self.config.machine(name).is_some_and(|machine| machine.role == Role::Server);
        Ok(declared && is_proven(view, name)?)
    }

    /// What etcd's members say about writing this machine's disk.
    pub(in crate::core) fn member_gate(&self, now: Now, machine: &MachineConfig) -> Result<(), String> {
        has_left(self.cluster.record(), &machine.name).map_err(|why| why.to_string())?;
        match (machine.role, machine.address) {
            (Role::Server, Some(cidr)) => {
                let server = DeclaredServer { name: machine.name.clone(), address: cidr.address };
                self.with_view(now, |view| may_install(self.cluster.record(), view, &server))
                    .map_err(|why| why.to_string())
            }
            (Role::Server, None) | (Role::Worker, _) => Ok(()),
        }
    }

    /// If this machine is being replaced and may be installed now.
    pub(in crate::core) fn replacement(
        &self,
        view: &impl Read,
        name: &NodeName,
        marker: Option<&MarkerSummary>,
    ) -> Result<Option<Replacement>, StoreError> {
        let change = self.cluster.record().change_of(name);
        let Some(change) = change.filter(|change| change.waits_for_install()) else { return Ok(None) };
        Ok(Some(Replacement { fence: change.fence, disk: installed_disk(view, name, marker)? }))
    }

    /// Makes an order, in place of the one there was.
    pub(in crate::core) fn issue(
        &self,
        tx: &mut Tx,
        now: Now,
        new: NewOrder<'_>,
    ) -> Result<Vec<u8>, StoreError> {
        let NewOrder { machine, key, disk, wipe, replaces, image, by } = new;
        let number = tx.next_number(self.online.number)?;
        let name = &machine.name;
        let inventory = machine_row(tx, name)?.inventory;
        let order = Order {
            number,
            node: name.clone(),
            key,
            class: machine.class,
            detected: inventory.and_then(|inventory| class_by_rule(&inventory, &self.config.hardware)),
            disk,
            wipe,
            replaces,
            image: image.index,
            uki: image.uki.digest,
            uki_bytes: image.uki.bytes,
            loader: image.loader.digest,
            loader_bytes: image.loader.bytes,
            expires_at: now.unix() + VALID_S,
        };
        if let Some(mut old) = newest_order(tx, name)?
            && !matches!(old.state, OrderState::Done { .. })
        {
            old.state = OrderState::Superseded { by: number };
            tx.put(ORDERS, &number_key(old.order.number), &old)?;
        }
        let bytes = wire::encode(&Signed::by_online(self.trust.cluster, &self.online, &order));
        tx.put_signed(&order_key(number), &bytes)?;
        let disk = order.disk.serial.clone().or(order.disk.wwn.clone()).unwrap_or_default();
        let what = format!("order {number} to install on disk {disk}");
        events::note(tx, now.unix_ms, name.as_str(), what, by)?;
        let row = OrderRow { order, state: OrderState::Open, made_unix_ms: now.unix_ms, by };
        tx.put(ORDERS, &number_key(number), &row)?;
        let mut machine = machine_row(tx, name)?;
        machine.order = Some(number);
        tx.put(MACHINES, name.as_str(), &machine)?;
        Ok(bytes)
    }

    /// Compare and set: the order is this key's for this disk, or it is refused. Saved before it is answered.
    pub fn claim(
        &mut self,
        now: Now,
        requester: &Requester,
        claim: &wire_sync::Claim,
    ) -> Result<ClaimAnswer, CoreError> {
        let refused = |reason: String| Ok(ClaimAnswer::Refused { reason });
        if let Some(why) = self.frozen(now)? {
            return refused(why);
        }
        let Some(name) = name_of(&self.store.view()?, &requester.key)? else {
            return refused("this key is not admitted".into());
        };
        if let Some(machine) = self.config.machine(&name)
            && let Err(why) = self.member_gate(now, machine)
        {
            return refused(why);
        }
        let answer = self.store.write(|tx| -> Result<_, CoreError> {
            let row = tx.get(ORDERS, &number_key(claim.order))?;
            match install_rules::claim(
                claim.order,
                row.as_ref(),
                requester.fingerprint(),
                &claim.disk,
                now.unix(),
            ) {
                Err(refusal) => return Ok(Err(refusal.to_string())),
                Ok(ClaimOutcome::Again) => {}
                Ok(ClaimOutcome::Take) => {
                    hold(tx, now, requester.fingerprint(), row, &claim.disk)?;
                    if let Some(machine) = self.config.machine(&name) {
                        versions::pin_install(tx, &self.config, machine)?;
                    }
                }
            }
            let (_, manifest) = match self.manifest(tx, now, &name, Number::default())? {
                Ok(manifest) => manifest,
                Err(missing) => return Ok(Err(missing)),
            };
            let (_, roster) = self.roster(tx)?;
            Ok(Ok((manifest, roster)))
        })?;
        match answer {
            Ok((manifest, roster)) => {
                Ok(ClaimAnswer::Held { manifest: wire::decode(&manifest)?, roster: wire::decode(&roster)? })
            }
            Err(reason) => refused(reason),
        }
    }
}

/// The class that the operator's rules give a machine, if its agent, which does not have them, finds another one.
pub(in crate::core) fn class_by_rule(inventory: &Inventory, rules: &[DmiRule]) -> Option<Class> {
    let class = classify(inventory, rules);
    (class != classify(inventory, &[])).then_some(class)
}

pub(in crate::core) fn order_key(number: Number) -> String {
    format!("order/{}", number_key(number))
}

pub(in crate::core) fn newest_order(
    view: &impl Read,
    name: &NodeName,
) -> Result<Option<OrderRow>, StoreError> {
    match machine_row(view, name)?.order {
        Some(number) => view.get(ORDERS, &number_key(number)),
        None => Ok(None),
    }
}

fn hold(
    tx: &mut Tx,
    now: Now,
    key: Fingerprint,
    row: Option<OrderRow>,
    disk: &DiskId,
) -> Result<(), StoreError> {
    let Some(mut row) = row else { return Ok(()) };
    row.state = OrderState::Held { key, disk: disk.clone(), at_unix_ms: now.unix_ms };
    tx.put(ORDERS, &number_key(row.order.number), &row)?;
    let what = format!("order {} is held", row.order.number);
    events::note(tx, now.unix_ms, row.order.node.as_str(), what, None)
}

/// Whether more speaks for a machine's key than a hello in an admission window: a person compared its fingerprint, or the
/// machine was installed under an order.
fn is_proven(view: &impl Read, name: &NodeName) -> Result<bool, StoreError> {
    let row = machine_row(view, name)?;
    let key = match row.admitted {
        None => return Ok(false),
        Some(AdmittedKey { how: AdmissionMethod::Approved { .. }, .. }) => return Ok(true),
        Some(AdmittedKey { how: AdmissionMethod::Window, key, .. }) => key.fingerprint(),
    };
    // The newest order may be one that has not begun.
    for number in [row.order, row.marker.map(|marker| marker.order)].into_iter().flatten() {
        let order = view.get(ORDERS, &number_key(number))?;
        if order.is_some_and(|row| row.order.key == key && matches!(row.state, OrderState::Done { .. })) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The disk says `installed(n)`.
pub(in crate::core) fn close(
    tx: &mut Tx,
    now: Now,
    cluster: ClusterId,
    name: &NodeName,
    key: Fingerprint,
    number: Number,
) -> Result<(), StoreError> {
    let Some(mut row) = tx.get(ORDERS, &number_key(number))? else { return Ok(()) };
    if row.order.node != *name || !install_rules::closes(&row, key) {
        return Ok(());
    }
    row.state = OrderState::Done { at_unix_ms: now.unix_ms };
    tx.put(ORDERS, &number_key(number), &row)?;
    // Its next boot comes before its next hello, and must get the image that is on its disk now.
    let mut machine = machine_row(tx, name)?;
    machine.installed = true;
    machine.marker = Some(MarkerSummary {
        cluster,
        order: number,
        installed: true,
        uki: row.order.uki,
        image: row.order.image,
    });
    tx.put(MACHINES, name.as_str(), &machine)?;
    events::note(tx, now.unix_ms, name.as_str(), format!("order {number} is done: installed"), None)
}
