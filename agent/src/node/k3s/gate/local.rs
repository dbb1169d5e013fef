//! Reads and verifies everything that the gate needs from the disk.

use super::decide::{Allowed, ServerFacts, StartMode, decide};
use super::dropin::no_drop_in;
use super::record::{GateState, RECOVERY, read_datastore};
use super::refusal::GateRefusal;
use super::{GRANT, GateError, restore};
use crate::node::artifacts::versions::Version;
use crate::node::data_disks;
use crate::node::k3s::token_store::{Tokens, server_keys};
use crate::node::k3s::{files, hold};
use crate::settings_trial::SettingsTrials;
use crate::state::{BOOT, KEY, MANIFEST, Root, StateError, TRUST};
use muster_protocol::etcd::GateRecord;
use muster_protocol::grant::Grant;
use muster_protocol::hint::in_one_line;
use muster_protocol::ids::{Number, Role};
use muster_protocol::keys::{Fingerprint, PublicKey, SecretKey};
use muster_protocol::manifest::Manifest;
use muster_protocol::sealed::Secret;
use muster_protocol::signed::{Recipient, Signed, SignedBy, Trust, Verified};
use muster_protocol::snapshot::FromSnapshot;
use muster_protocol::staged::{SettingsGroup, StagedSettings};
use std::net::Ipv4Addr;

/// Everything the gate reads from disk, verified.
#[derive(Clone)]
pub struct LocalState {
    pub trust: Trust,
    pub key: SecretKey,
    pub manifest: Verified<Manifest>,
    /// The keys of the servers in the roster. Empty without a roster.
    pub servers: Vec<PublicKey>,
    pub saved: GateState,
    /// The fence of the last restore from a snapshot. Zero if there was none.
    pub restored: Number,
    /// The order by which this disk was installed, from the marker.
    pub installation: Number,
    /// The key in the firmware, if it is another one than this disk's.
    pub firmware_key: Option<Fingerprint>,
    /// The last machine that a manifest has accepted.
    pub moved_to: Option<Fingerprint>,
}

impl LocalState {
    pub(crate) fn read(root: &Root) -> Result<Self, StateError> {
        let missing = |path: &str, hint| StateError::Missing { path: root.path(path), hint };
        let seeded = "the installer writes this file; run muster node reinstall NAME";
        let trust = root.trust()?.ok_or_else(|| missing(TRUST, seeded))?;
        let key = root.key()?.ok_or_else(|| missing(KEY, seeded))?;
        let manifest = root.manifest(&trust, &key.public())?.ok_or_else(|| missing(MANIFEST, seeded))?;
        let servers = root.roster(&trust)?.map(|roster| server_keys(roster.get())).unwrap_or_default();
        let boot = root.boot(&root.path(BOOT))?;
        let firmware_key = boot.as_ref().and_then(|boot| boot.firmware_key);
        let installation = boot.and_then(|boot| boot.order).unwrap_or_default();
        let saved = GateState::load(root)?;
        let restored = restore::fence(root, &trust);
        let moved_to = root.numbers()?.moved_to;
        Ok(Self { trust, key, manifest, servers, saved, restored, installation, firmware_key, moved_to })
    }

    /// As [`Self::read`], with the options for the version that is going to start.
    pub(super) fn read_for_k3s(root: &Root) -> Result<Self, StateError> {
        let mut local = Self::read(root)?;
        if let Some((installed, trials)) =
            Version::current(&root.path(files::BASE)).zip(root.settings_trials())
        {
            local.keep_options_until_switch(&installed, &trials);
        }
        Ok(local)
    }

    /// During an upgrade, k3s may restart before the switch. It then keeps its options, because it may refuse the new ones.
    pub fn keep_options_until_switch(&mut self, installed_k3s: &str, trials: &SettingsTrials) {
        let manifest = self.manifest.get();
        if self.saved.started && manifest.k3s.version != installed_k3s {
            let mut settings = StagedSettings::of(manifest);
            settings.copy_group(SettingsGroup::K3s, &trials.usable(trials.wanted.clone(), manifest.role));
            self.manifest.revert_to(settings);
        }
    }

    /// A disk in another machine would make a second node with this name, unless an operator has accepted the move.
    pub fn is_in_its_machine(&self) -> Result<(), GateRefusal> {
        let manifest = self.manifest.get();
        match self.firmware_key.filter(|machine| manifest.moved_to.or(self.moved_to) != Some(*machine)) {
            Some(machine) => Err(GateRefusal::OtherMachine { node: manifest.node.clone(), machine }),
            None => Ok(()),
        }
    }

    pub(crate) fn tokens<'a>(&'a self, root: &'a Root) -> Tokens<'a> {
        Tokens { root, trust: &self.trust, key: &self.key, servers: &self.servers }
    }

    pub(super) fn address(&self) -> Result<Ipv4Addr, GateError> {
        let manifest = self.manifest.get();
        let address = manifest.network.address.map(|cidr| cidr.address);
        address.ok_or_else(|| GateError::NoAddress { node: manifest.node.clone() })
    }

    fn server_facts(&self) -> Result<ServerFacts<'_>, GateError> {
        let name = &self.manifest.get().node;
        Ok(ServerFacts { name, address: self.address()?, installation: self.installation })
    }

    /// The current grant, if it is for this node and not older than the newest accepted one.
    fn grant(&self, root: &Root) -> Result<Option<Verified<Grant>>, GateError> {
        let Some(signed) = root.load::<Signed<Grant>>(GRANT)? else { return Ok(None) };
        let numbers = root.numbers()?;
        let me = (&self.manifest.get().node, self.key.public().fingerprint());
        let recipient = Recipient {
            me: Some(me),
            accepted: numbers.grant,
            delegation: numbers.delegation,
            ..Recipient::default()
        };
        signed.verify(SignedBy::Online(&self.trust), &recipient).map(Some).map_err(GateError::BadGrant)
    }

    /// The fence of a grant that lets k3s start, or that the gate has used since `known` was read. The grant
    /// is read before the record, because the gate saves the record before it removes the grant.
    pub(crate) fn granted(&self, root: &Root, known: &GateRecord) -> Option<Number> {
        let grant = self.grant(root).ok().flatten();
        let saved = GateState::load(root).ok()?;
        let me = self.server_facts().ok()?;
        if let Some(grant) = grant
            && let Ok(Allowed { mode, to_save }) =
                decide(me, &read_datastore(root), &saved, Some(grant.get()))
            && mode != StartMode::Resume
        {
            return Some(to_save.fence);
        }
        let begun = matches!(saved.record, GateRecord::Initialising { .. } | GateRecord::Joining { .. });
        (begun && saved.record != *known).then_some(saved.fence)
    }

    /// The snapshot of a grant, if it is still to be downloaded.
    pub(crate) fn missing_snapshot(&self, root: &Root) -> Option<FromSnapshot> {
        let StartMode::Restore(from) = self.preview(root).ok()?.mode else { return None };
        (!root.exists(&restore::downloaded(&from))).then_some(from)
    }

    /// The gate's decision, without writing anything. The node service checks it before it starts k3s.
    pub(crate) fn preview(&self, root: &Root) -> Result<Allowed, GateError> {
        no_drop_in(root)?;
        if restore::is_old(&self.saved, self.restored) {
            return Err(GateRefusal::BeforeRestore.into());
        }
        if root.exists(RECOVERY) {
            return Err(GateRefusal::Recovering.into());
        }
        // A restore may move the servers. etcd cannot listen at the new address before the next boot.
        if self.saved.record == GateRecord::Fresh
            && let Some(boot) = root.boot(&root.path(BOOT))?
            && let Some(booted) = boot.address.filter(|_| !boot.adopted && !boot.address_ports.is_empty())
            && booted.address != self.address()?
        {
            return Err(GateRefusal::OldAddress(booted.address).into());
        }
        let grant = self.grant(root);
        let believed = grant.as_ref().ok().and_then(Option::as_ref).map(Verified::get);
        match (decide(self.server_facts()?, &read_datastore(root), &self.saved, believed), grant) {
            (Ok(allowed), _) => Ok(allowed),
            // A valid grant might have allowed the start, so report what is wrong with this one.
            (Err(refusal), Err(bad)) if refusal.wants_grant() => Err(bad),
            (Err(refusal), _) => Err(refusal.into()),
        }
    }
}

/// Why the gate would not let k3s start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    pub why: String,
    /// A grant from the provisioner would help.
    pub wants_grant: bool,
}

/// Checks in advance whether the gate would let k3s start, so that the unit does not fail.
pub(crate) fn ask_gate(root: &Root, local: &LocalState) -> Result<(), Refused> {
    let refused = |error: &(dyn std::error::Error + 'static)| Refused {
        why: in_one_line(error, None),
        wants_grant: false,
    };
    if hold::is_held(root) {
        return Err(refused(&GateError::Held));
    }
    local.is_in_its_machine().map_err(|refusal| refused(&refusal))?;
    if let Some(mount) = data_disks::unprotected(root, local.manifest.get()) {
        return Err(refused(&GateError::DataDisk(mount.into())));
    }
    let needed: &[Secret] = match local.manifest.get().role {
        Role::Worker => &[Secret::AgentToken],
        Role::Server => match local.preview(root) {
            Ok(allowed) => match allowed.mode {
                StartMode::Join { .. } => &[Secret::ServerToken, Secret::AgentToken],
                StartMode::Restore(from) if !root.exists(&restore::downloaded(&from)) => {
                    return Err(refused(&GateRefusal::NoSnapshot));
                }
                StartMode::Init { .. } | StartMode::Restore(_) | StartMode::Resume => &[],
            },
            Err(error) => {
                let why = match &error {
                    GateError::Refused(refusal @ GateRefusal::NoGrant) => in_one_line(refusal, None),
                    error => in_one_line(error, None),
                };
                return Err(Refused { why, wants_grant: error.wants_grant() });
            }
        },
    };
    let tokens = local.tokens(root);
    let missing = needed.iter().find_map(|secret| tokens.open(*secret).err());
    missing.map_or(Ok(()), |error| Err(refused(&error)))
}
