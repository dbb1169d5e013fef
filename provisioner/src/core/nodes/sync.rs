//! Answers the regular reports of running nodes, with new manifests, grants and commands.

use super::registries::logins_for;
use crate::cluster::controller::{Event, ForNode};
use crate::cluster::evidence::LastReport;
use crate::core::install::orders::close;
use crate::core::power_on::hello::note_seen;
use crate::core::status::report::next_ms;
use crate::core::{Core, CoreError, Now, Requester, events, name_of};
use crate::store::rows::{BOXES, BoxRow, CommandRow, KEYS};
use crate::store::{Read, StoreError, Tx};
use muster_protocol::etcd::{NodeSeen, ServerReport};
use muster_protocol::grant::{Command, Grant};
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::keys::Fingerprint;
use muster_protocol::sealed::{SealedBox, Secret};
use muster_protocol::signed::{Clock, Recipient, Signed, SignedBy};
use muster_protocol::sync::{SyncReply, SyncRequest};
use muster_protocol::wire;
use std::sync::Arc;

/// A waiting node asks again after this.
const WAIT_MS: u32 = 5_000;

impl Core {
    pub fn sync(
        &mut self,
        now: Now,
        requester: &Requester,
        request: &SyncRequest,
    ) -> Result<SyncReply, CoreError> {
        let Some(name) = name_of(&self.store.view()?, &requester.key)? else {
            return self.unadmitted_sync(now, requester, request);
        };
        self.note_status(now, requester, &name, &request.status)?;
        self.note_copy(&name, request.backup);
        let cluster = self.trust.cluster;
        let server = self.store.write(|tx| -> Result<bool, StoreError> {
            note_seen(tx, now, requester, &name, |row| {
                row.installed |= request.installed.is_some();
                row.adopted = request.status.adopted;
            })?;
            if let Some(number) = request.installed {
                close(tx, now, cluster, &name, requester.fingerprint(), number)?;
            }
            let server = self.is_server(tx, &name)?;
            if server {
                request
                    .boxes
                    .iter()
                    .try_for_each(|sealed| self.keep_box(tx, now, requester, &name, sealed))?;
                request.logins.iter().try_for_each(|login| self.keep_login(tx, requester, login))?;
            } else if !request.boxes.is_empty() {
                let what = "its boxes were not relayed: only installed servers make tokens";
                events::note(tx, now.unix_ms, name.as_str(), what, None)?;
            }
            Ok(server)
        })?;
        self.compare_numbers(now, &name, server, &request.seen, request.installed)?;
        let is_worker = self.config.machine(&name).is_some_and(|machine| machine.role == Role::Worker);
        let report = match is_worker {
            true => {
                let k3s = request.status.evidence.k3s.as_ref();
                let unit = k3s.map_or_else(String::new, |k3s| k3s.unit.clone());
                let k3s_version = k3s.map(|k3s| k3s.version.clone());
                Some(ServerReport { unit, k3s_version, ..ServerReport::blank() })
            }
            false => request.server.clone().filter(|_| server),
        };
        let facts = (report.is_some() && !is_worker).then(|| self.facts(now)).transpose()?;
        let heard = report.map(|report| {
            Arc::new(LastReport {
                at_ms: now.mono_ms,
                key: requester.fingerprint(),
                report,
                wants_grant: request.wants_grant,
                held: request.held,
                prepared: request.prepared.clone(),
                installation: request.installed.unwrap_or_default(),
                seen_fence: request.seen.fence,
            })
        });
        let results = &request.results;
        self.happens(now, Event::Report { node: &name, results, latest: heard, facts: facts.as_ref() })?;
        self.reply(now, requester, &name, request, server)
    }

    /// A key that is not admitted hears nothing but when to ask again.
    fn unadmitted_sync(
        &mut self,
        now: Now,
        requester: &Requester,
        request: &SyncRequest,
    ) -> Result<SyncReply, CoreError> {
        let claimed = request.status.node.clone().filter(|name| self.config.machine(name).is_some());
        if let Some(name) = claimed.or_else(|| self.named.get(&requester.fingerprint()).cloned()) {
            self.compare_numbers(now, &name, false, &request.seen, request.installed)?;
            let mac = self.config.machine(&name).and_then(|machine| machine.macs.first().copied());
            if let Some(mac) = mac {
                let why = "it runs, but its key is not admitted here";
                self.note_pending(now, requester, &name, (mac, request.status.detected), why)?;
            }
            self.note_name(requester.fingerprint(), &name);
            self.note_status(now, requester, &name, &request.status)?;
        }
        Ok(empty_reply())
    }

    fn reply(
        &self,
        now: Now,
        requester: &Requester,
        name: &NodeName,
        request: &SyncRequest,
        server: bool,
    ) -> Result<SyncReply, CoreError> {
        let frozen = self.frozen(now)?.is_some();
        let mut reply = empty_reply();
        reply.next_ms = next_ms(&request.status);
        reply.clock = request.clock_nonce.filter(|_| now.clock).map(|nonce| {
            Signed::by_online(self.trust.cluster, &self.online, &Clock { unix_ms: now.unix_ms, nonce })
        });
        reply.node = self.seen_by_servers(now, name);
        if frozen {
            return Ok(reply);
        }
        reply.backup = self.backups.offered;
        reply.backup_is_current = Some(self.backup_part(now)?.warning.is_none());
        self.store.write(|tx| -> Result<(), CoreError> {
            if let Ok((number, bytes)) = self.manifest(tx, now, name, request.seen.manifest)?
                && number > request.seen.manifest
            {
                reply.manifest = Some(wire::decode(&bytes)?);
            }
            let (version, bytes) = self.roster(tx)?;
            if version > request.seen.roster {
                reply.roster = Some(wire::decode(&bytes)?);
            }
            Ok(())
        })?;
        let (cluster, key) = (self.trust.cluster, requester.fingerprint());
        let ForNode { grant, commands } = self.cluster.answer(&self.present(now), name);
        reply.grant = grant.map(|(fence, start)| {
            Signed::by_online(cluster, &self.online, &Grant { fence, node: name.clone(), key, start })
        });
        let commands = commands.into_iter().map(|(fence, CommandRow { node, action, expires_at })| {
            Signed::by_online(cluster, &self.online, &Command { fence, node, key, action, expires_at })
        });
        reply.commands = commands.collect();
        let view = self.store.view()?;
        if request.lacks_logins {
            reply.logins = logins_for(&view, &self.config, key)?;
        }
        // k3s that runs has its tokens on disk: then they need not travel again.
        let runs = request.status.evidence.k3s.as_ref().is_some_and(|k3s| k3s.unit == "active");
        if !runs {
            let held_back = format!("{key}/{}", Secret::ServerToken);
            let mut boxes = view.all(BOXES, &format!("{key}/"))?;
            boxes.retain(|(box_key, _)| server || *box_key != held_back);
            for (box_key, _) in boxes {
                if let Some(bytes) = view.signed(&format!("box/{box_key}"))? {
                    reply.boxes.push(wire::decode(&bytes)?);
                }
            }
        }
        Ok(reply)
    }

    /// This node as the freshest server's agent read it.
    fn seen_by_servers(&self, now: Now, name: &NodeName) -> Option<NodeSeen> {
        let fresh =
            self.cluster.servers().values().filter(|heard| now.mono_ms.saturating_sub(heard.at_ms) <= 30_000);
        let mut fresh: Vec<_> = fresh.collect();
        fresh.sort_by_key(|heard| std::cmp::Reverse(heard.at_ms));
        fresh.iter().find_map(|heard| heard.report.nodes.iter().find(|node| node.name == *name)).cloned()
    }

    /// Relays an opaque box, if its sender is an admitted server and its recipient may have what is said to be inside.
    fn keep_box(
        &self,
        tx: &mut Tx,
        now: Now,
        requester: &Requester,
        name: &NodeName,
        sealed: &Signed<SealedBox>,
    ) -> Result<(), StoreError> {
        let by = SignedBy::Key(self.trust.cluster, &requester.key);
        let allowed = match sealed.verify(by, &Recipient::default()) {
            Ok(verified) => self.may_relay(tx, requester, verified.get())?.map(|()| verified.into_inner()),
            Err(why) => Err(why.to_string()),
        };
        let verified = match allowed {
            Ok(verified) => verified,
            Err(why) => {
                let text = format!("a box was not relayed: {why}");
                return events::note(tx, now.unix_ms, name.as_str(), text, None);
            }
        };
        let key = format!("{}/{}", verified.to, verified.secret);
        let bytes = wire::encode(sealed);
        if tx.signed(&format!("box/{key}"))?.is_some_and(|known| known == bytes) {
            return Ok(());
        }
        tx.put_signed(&format!("box/{key}"), &bytes)?;
        tx.put(BOXES, &key, &BoxRow { from: verified.from, at_unix_ms: now.unix_ms })
    }

    fn may_relay(
        &self,
        tx: &Tx,
        requester: &Requester,
        sealed: &SealedBox,
    ) -> Result<Result<(), String>, StoreError> {
        let role = |name: &NodeName| self.config.machine(name).map(|machine| machine.role);
        if sealed.from != requester.fingerprint() {
            return Ok(Err("it names another sender".into()));
        }
        if sealed.to == self.trust.recovery.fingerprint() || self.is_operator_print(tx, sealed.to)? {
            return Ok(Ok(()));
        }
        let Some(recipient) = tx.get(KEYS, &sealed.to.to_string())?.map(|row| row.name) else {
            return Ok(Err("its recipient is not admitted".into()));
        };
        Ok(match (sealed.secret, role(&recipient)) {
            (Secret::AgentToken, Some(_)) | (Secret::ServerToken, Some(Role::Server)) => Ok(()),
            (Secret::ServerToken, Some(Role::Worker)) => {
                Err(format!("`{recipient}` is a worker: it gets no server token"))
            }
            (Secret::Kubeconfig, _) => Err("a kubeconfig is for operators".into()),
            (Secret::Backup, _) => Err("backups come from the provisioner".into()),
            (Secret::RegistryLogin, _) => Err("logins of registries are sent apart".into()),
            (Secret::AgentToken | Secret::ServerToken, None) => {
                Err(format!("`{recipient}` is no longer declared"))
            }
        })
    }

    fn is_operator_print(&self, tx: &Tx, print: Fingerprint) -> Result<bool, StoreError> {
        let operators = tx.get(crate::store::rows::OPERATORS, "operators")?.unwrap_or_default();
        Ok(operators.iter().any(|operator| operator.key.fingerprint() == print))
    }
}

fn empty_reply() -> SyncReply {
    SyncReply { next_ms: WAIT_MS, ..SyncReply::default() }
}
