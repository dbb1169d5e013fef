//! Makes install orders, and records who claims and finishes them. `install_rules` decides about them.

use super::disks::{NoDisk, locate_install, not_data, plan_of};
use super::error::MachineError;
use super::held_settings::hold_for_install;
use super::images::{Image, Missing, image_for_key};
use super::install_rules::{self, ClaimOutcome, InstallRefused, NextStep, Replacement, Situation};
use super::known::{ignores_data_disks, machine_row, name_of, update};
use super::manifest::{NoManifest, Numbered, VALID_S, class_by_rule, manifest, roster};
use super::pinned;
use crate::cluster::change::disk_write::{has_left, may_install};
use crate::cluster::controller::{Controller, Moment};
use crate::cluster::reasons;
use crate::config::checked::MachineConfig;
use crate::context::{Context, Now, OperatorId, Requester};
use crate::store::rows::{MachineRow, ORDERS, OrderRow, OrderState, number_key};
use crate::store::{Read, StoreError, Tx, events};
use muster_protocol::data_disk::DataDisk;
use muster_protocol::hello::{Answer, MarkerSummary, Wait, wait};
use muster_protocol::ids::{ClusterId, NodeName, Number};
use muster_protocol::inventory::{DiskId, Inventory};
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::{Order, PlanId, Wipe};
use muster_protocol::sync::{Claim, ClaimAnswer};
use muster_protocol::wire;
use std::fmt::Display;

/// An admitted machine, with what it says about its hardware and its disk.
#[derive(Clone, Copy)]
pub struct InstallTarget<'a> {
    pub machine: &'a MachineConfig,
    pub key: Fingerprint,
    pub inventory: &'a Inventory,
    pub marker: Option<&'a MarkerSummary>,
}

/// What the store and the cluster say about installing a machine now.
pub struct InstallCase<'a> {
    cx: &'a Context,
    now: Now,
    target: InstallTarget<'a>,
    order: Option<OrderRow>,
    image: Result<Image, Missing>,
    member: Result<(), reasons::Wait>,
    replacement: Option<Replacement>,
    data_disks: Vec<DataDisk>,
}

impl<'a> InstallCase<'a> {
    pub fn read(
        cx: &'a Context,
        view: &impl Read,
        now: Now,
        cluster: &Controller,
        target: InstallTarget<'a>,
    ) -> Result<Self, StoreError> {
        let name = &target.machine.name;
        let order = newest_order(view, name)?;
        let image = image_for_key(view, &cx.config, target.machine, target.inventory.arch, target.key)?;
        let member = may_write_disk(cluster, &cx.moment(view, now)?, name);
        let disk = ordered_disk(view, name, target.marker)?;
        let change = cluster.record().change_of(name).filter(|change| change.waits_for_install());
        let replacement = change.map(|change| Replacement {
            fence: change.fence,
            disk,
            confirmed_disk: change.confirmed_disk,
            is_restore: false,
        });
        // A restore names no disk, so it installs only an empty one.
        let replacement = replacement.or(cluster.record().awaits(name).map(|fence| Replacement {
            fence,
            is_restore: true,
            ..Replacement::default()
        }));
        Ok(Self { cx, now, target, order, image, member, replacement, data_disks: cx.config.data_disks() })
    }

    pub fn situation(&self) -> Situation<'_> {
        let InstallTarget { machine, key, inventory, marker } = self.target;
        Situation {
            cluster: self.cx.trust.cluster,
            key,
            machine,
            data_disks: &self.data_disks,
            inventory,
            marker,
            order: self.order.as_ref(),
            image: self.image.as_ref().map(|image| image.index),
            member: self.member.as_ref().copied(),
            replacement: self.replacement.as_ref(),
            now_unix: self.now.unix(),
        }
    }

    /// The answer to the machine's hello. A new order is saved.
    pub fn answer(&self, tx: &mut Tx) -> Result<Answer, StoreError> {
        let (disk, wipe, replaces, by) = match install_rules::next(&self.situation()) {
            NextStep::Boot => return Ok(Answer::Boot),
            NextStep::Wait(wait) => return Ok(Answer::Wait(wait)),
            NextStep::Give(number) => {
                let reason = format!("order {number} is missing: the store is damaged");
                let damaged = Answer::Wait(Wait { code: wait::GATE_CLOSED, reason });
                return Ok(tx.decoded(&order_key(number))?.map_or(damaged, Answer::Install));
            }
            NextStep::Issue { disk, wipe } => (disk, wipe, None, self.order.as_ref().and_then(|row| row.by)),
            NextStep::Reinstall { disk, replaces, wipe } => (disk, wipe, Some(replaces), None),
        };
        Ok(match &self.image {
            Ok(image) => Answer::Install(self.issue(tx, image, disk, wipe, replaces, by)?.signed),
            Err(missing) => Answer::Wait(Wait { code: wait::NO_IMAGE, reason: missing.with_hint() }),
        })
    }

    /// An operator orders the install, whatever order there was before.
    pub fn order(
        &self,
        tx: &mut Tx,
        by: OperatorId,
        plan: Option<PlanId>,
    ) -> Result<(Number, Wipe), MachineError> {
        let (disk, wipe) = install_rules::on_request(&self.situation(), plan)?;
        let image = self.image.clone().map_err(InstallRefused::NoImage)?;
        Ok((self.issue(tx, &image, disk, wipe, None, Some(by.key))?.number, wipe))
    }

    /// Makes an order, in place of the one there was.
    fn issue(
        &self,
        tx: &mut Tx,
        image: &Image,
        disk: DiskId,
        wipe: Wipe,
        replaces: Option<Number>,
        by: Option<Fingerprint>,
    ) -> Result<Numbered<Order>, StoreError> {
        let Self { cx, now, target: InstallTarget { machine, key, .. }, .. } = *self;
        let number = tx.next_number(cx.online.number)?;
        let name = &machine.name;
        let row = machine_row(tx, name)?;
        let former_name = row.former_name(replaces).filter(|former| *former != name).cloned();
        let order = Order {
            number,
            node: name.clone(),
            key,
            class: machine.class,
            detected: row.inventory.and_then(|inventory| class_by_rule(&inventory, &cx.config.hardware)),
            disk,
            wipe,
            replaces,
            former_name,
            image: image.index,
            uki: image.uki.digest,
            uki_bytes: image.uki.bytes,
            loader: image.loader.digest,
            loader_bytes: image.loader.bytes,
            expires_at: now.unix() + VALID_S,
        };
        supersede(tx, name, number)?;
        let signed = cx.sign(&order);
        tx.put_signed(&order_key(number), &wire::encode(&signed))?;
        let disk = order.disk.label();
        let what = format!("install ordered on disk {disk} (order {number})");
        events::note(tx, now.unix_ms, name.as_str(), what, by)?;
        let row = OrderRow { order, state: OrderState::Open, made_unix_ms: now.unix_ms, by };
        tx.put(ORDERS, &number_key(number), &row)?;
        update(tx, name, |machine| machine.order = Some(number))?;
        Ok(Numbered { number, signed })
    }
}

/// Whether the cluster can do without what is on this machine's disk.
pub fn may_write_disk(
    cluster: &Controller,
    moment: &Moment<'_>,
    name: &NodeName,
) -> Result<(), reasons::Wait> {
    has_left(cluster.record(), name)?;
    match moment.servers().iter().find(|server| server.name == *name) {
        Some(server) => cluster.with_view(moment, |view| may_install(cluster.record(), view, server)),
        None => Ok(()),
    }
}

/// Compare and set: afterwards this key holds the order for this disk, or the claim is refused.
pub fn claim(
    cx: &Context,
    tx: &mut Tx,
    now: Now,
    cluster: &Controller,
    requester: &Requester,
    claim: &Claim,
) -> Result<ClaimAnswer, StoreError> {
    let refused = |why: &dyn Display| Ok(ClaimAnswer::Refused { reason: why.to_string() });
    let Some(name) = name_of(tx, &requester.key)? else { return refused(&"this key is not admitted") };
    let Some(machine) = cx.config.machine(&name) else { return refused(&NoManifest::NotDeclared(name)) };
    if let Err(why) = may_write_disk(cluster, &cx.moment(tx, now)?, &name) {
        // An installed machine gives up a refused order. It gets a new one when the servers have reported again.
        if matches!(why, reasons::Wait::MembershipUnknown(_))
            && newest_order(tx, &name)?.is_some_and(|row| row.order.replaces.is_some())
        {
            withdraw_unclaimed(cx, tx, &name)?;
        }
        return refused(&why);
    }
    let (key, number) = (requester.fingerprint(), claim.order);
    let row = tx.get(ORDERS, &number_key(number))?;
    // The order may be older than the data disks.
    if let Err(why) = not_data(&cx.config.data_disks(), &claim.disk) {
        return refused(&why);
    }
    if let Some(row) = &row
        && ignores_data_disks(tx, machine, &row.order.uki)?
    {
        return refused(&format!(
            "{} (hint: muster image build, then muster node install {name})",
            Missing::DataDisks
        ));
    }
    match (install_rules::claim(number, row.as_ref(), key, &claim.disk, now.unix()), row) {
        (Err(why), _) => return refused(&why),
        (Ok(ClaimOutcome::Take), Some(row)) => {
            let state = OrderState::Held { key, disk: claim.disk.clone(), at_unix_ms: now.unix_ms };
            tx.put(ORDERS, &number_key(number), &OrderRow { state, ..row })?;
            events::note(tx, now.unix_ms, name.as_str(), format!("install started (order {number})"), None)?;
            hold_for_install(tx, &cx.config, machine)?;
            pinned::pin_install(tx, &cx.config, machine)?;
            pinned::take_former(tx, key)?;
        }
        (Ok(ClaimOutcome::Take | ClaimOutcome::Again), _) => hold_for_install(tx, &cx.config, machine)?,
    }
    match manifest(cx, tx, now, cluster.record(), &name, Number::default())? {
        Ok(manifest) => Ok(ClaimAnswer::Held { manifest: manifest.signed, roster: roster(cx, tx)?.signed }),
        Err(why) => refused(&why),
    }
}

/// Closes the order under which this machine says that its disk was installed.
pub fn close(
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
    // The store has missed the claim, so it still has the versions of the earlier install. The node's report tells the new ones.
    if row.state == OrderState::Open {
        update(tx, name, |machine| machine.versions = None)?;
    }
    row.state = OrderState::Done { at_unix_ms: now.unix_ms };
    tx.put(ORDERS, &number_key(number), &row)?;
    // Its next boot comes before its next hello, and must get the image that is on its disk now.
    let Order { uki, image, .. } = row.order;
    let marker = MarkerSummary { cluster, order: number, installed: true, uki, image };
    update(tx, name, |machine| (machine.installed, machine.marker) = (true, Some(marker)))?;
    events::note(tx, now.unix_ms, name.as_str(), format!("install finished (order {number})"), None)
}

/// Ends this machine's order, if it is not finished.
pub fn supersede(tx: &mut Tx, name: &NodeName, by: Number) -> Result<(), StoreError> {
    let Some(row) = newest_order(tx, name)?.filter(|row| row.state.is_open()) else { return Ok(()) };
    tx.put(ORDERS, &number_key(row.order.number), &OrderRow { state: OrderState::Superseded { by }, ..row })
}

/// Makes way for an order for the disk with this plan ID. An install that has begun on that disk continues.
pub fn supersede_unless_begun_on(
    cx: &Context,
    tx: &mut Tx,
    name: &NodeName,
    plan: PlanId,
) -> Result<(), StoreError> {
    let disks = machine_row(tx, name)?.inventory.map(|inventory| inventory.disks).unwrap_or_default();
    if let Some(OrderRow { state: OrderState::Held { disk, .. }, .. }) = newest_order(tx, name)?
        && disks.iter().any(|seen| seen.id == disk && plan_of(seen) == Some(plan))
    {
        return Ok(());
    }
    let by = tx.next_number(cx.online.number)?;
    supersede(tx, name, by)
}

/// Ends this machine's order unless its install has begun, because then the disk's data is lost already.
pub fn withdraw_unclaimed(cx: &Context, tx: &mut Tx, name: &NodeName) -> Result<(), StoreError> {
    let Some(row) = newest_order(tx, name)?.filter(|row| row.state == OrderState::Open) else {
        return Ok(());
    };
    let by = tx.next_number(cx.online.number)?;
    supersede(tx, name, by)?;
    // The install that it was to replace counts again.
    update(tx, name, |machine| machine.order = row.order.replaces.or(machine.order))
}

/// Ends an order for a disk that does not hold the node's install, when the operator no longer wants that disk. Unlike an
/// order that replaces an install, it would stay valid without its reinstall.
pub fn withdraw_order_for_new_disk(cx: &Context, tx: &mut Tx, name: &NodeName) -> Result<(), StoreError> {
    if newest_order(tx, name)?.is_some_and(|row| row.state.is_open() && row.order.replaces.is_none()) {
        let by = tx.next_number(cx.online.number)?;
        supersede(tx, name, by)?;
    }
    Ok(())
}

/// The order of this machine's last finished install, also if that disk is gone.
pub fn newest_install(view: &impl Read, name: &NodeName) -> Result<Option<Number>, StoreError> {
    let marker = machine_row(view, name)?.marker.filter(|marker| marker.installed);
    let done = newest_order(view, name)?.filter(|row| matches!(row.state, OrderState::Done { .. }));
    Ok(marker.map(|marker| marker.order).max(done.map(|row| row.order.number)))
}

pub fn newest_order(view: &impl Read, name: &NodeName) -> Result<Option<OrderRow>, StoreError> {
    match machine_row(view, name)?.order {
        Some(number) => view.get(ORDERS, &number_key(number)),
        None => Ok(None),
    }
}

/// The disk with the machine's install as of its last boot, or why that is unknown. `None`: it has no install.
pub fn installed_disk(
    view: &impl Read,
    name: &NodeName,
    row: &MachineRow,
) -> Result<Option<Result<DiskId, NoDisk>>, StoreError> {
    let ordered = ordered_disk(view, name, row.marker.as_ref())?;
    let disks = row.inventory.as_ref().map(|inventory| &*inventory.disks).unwrap_or_default();
    Ok(row
        .marker
        .zip(ordered)
        .map(|(marker, ordered)| locate_install(marker.order, &ordered, disks).cloned()))
}

/// The disk that the marker's order was for.
fn ordered_disk(
    view: &impl Read,
    name: &NodeName,
    marker: Option<&MarkerSummary>,
) -> Result<Option<DiskId>, StoreError> {
    let Some(marker) = marker else { return Ok(None) };
    // A store from a backup lacks later orders. The installer checks that the marker has this node's name.
    if view.get(ORDERS, &number_key(marker.order))?.is_none() {
        let mut disks = machine_row(view, name)?.inventory.into_iter().flat_map(|inventory| inventory.disks);
        return Ok(disks.find(|disk| disk.marker_order == Some(marker.order)).map(|disk| disk.id));
    }
    Ok(own_order(view, name, marker.order)?.map(|order| order.disk))
}

/// The order with this number, if it was for this node under its present or former name.
fn own_order(view: &impl Read, name: &NodeName, number: Number) -> Result<Option<Order>, StoreError> {
    let row = machine_row(view, name)?;
    let name = row.former_name(Some(number)).unwrap_or(name);
    Ok(view.get(ORDERS, &number_key(number))?.map(|row| row.order).filter(|order| order.node == *name))
}

fn order_key(number: Number) -> String {
    format!("order/{}", number_key(number))
}
