//! The first contact of an adopted machine: finds the provisioner, waits until its key is admitted, and gets its
//! manifest. Then the node service goes on as on any other node.

use crate::clock::{unix_ms, uptime_ms};
use crate::detect;
use crate::detect::status::blank_status;
use crate::net::find::{Beacons, ConnectionAttempts, Found};
use crate::net::route::port_towards;
use crate::node::adopted::boot_record;
use crate::node::adopted::journal::Journal;
use crate::node::notify::notify;
use crate::node::run::accept::{self, first_manifest};
use crate::state::{BootRecord, Root, STATUS};
use crate::talk::Provisioner;
use anyhow::{Context, bail};
use muster_protocol::beacon::DEFAULT_HTTP_PORT;
use muster_protocol::condition::{ConditionCode, Conditions};
use muster_protocol::hello::Answer;
use muster_protocol::ids::InstanceId;
use muster_protocol::inventory::Inventory;
use muster_protocol::keys::SecretKey;
use muster_protocol::signed::Trust;
use muster_protocol::status::Status;
use muster_protocol::sync::SyncRequest;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::sleep;

/// As often as a machine in the boot image asks.
const AGAIN: Duration = Duration::from_secs(5);
/// systemd expects a message from this service within three minutes.
const ALIVE: Duration = Duration::from_secs(30);

struct Joiner<'a> {
    root: &'a Root,
    trust: Trust,
    key: SecretKey,
    inventory: Inventory,
    /// The last reason in the log, so that it is not repeated.
    told: Option<String>,
}

/// Returns when the manifest is on the disk. `given` is tried beside all beacons.
pub(crate) async fn join(
    root: &Root,
    journal: &Journal,
    given: Option<SocketAddr>,
) -> anyhow::Result<BootRecord> {
    let missing = "the adoption of this machine is incomplete\nhint: run muster-agent adopt again";
    let mut joiner = Joiner {
        root,
        trust: root.trust()?.context(missing)?,
        key: root.key()?.context(missing)?,
        inventory: detect::inventory(root.as_path()),
        told: None,
    };
    let delegation = root.numbers()?.delegation;
    let beacons = Beacons::listen(std::net::Ipv4Addr::UNSPECIFIED).context("listening on 7480/udp")?;
    let mut attempts = ConnectionAttempts::default();
    let given = given.or(journal.provisioner).map(without_beacon);
    notify("READY=1\n");
    joiner.tell("no provisioner found yet; is `muster serve` running on this LAN?");
    if let Some(given) = given {
        attempts.begin(given, &joiner.trust, delegation, &joiner.key);
    }
    loop {
        tokio::select! {
            found = beacons.next(&joiner.trust, delegation) => {
                attempts.begin(found.context("listening on 7480/udp")?, &joiner.trust, delegation, &joiner.key);
            }
            (found, tried) = attempts.next() => {
                let failed = match tried {
                    Ok(provisioner) => match joiner.ask(found, provisioner).await {
                        Ok(record) => return Ok(record),
                        Err(error) => error,
                    },
                    Err(error) => error.into(),
                };
                joiner.tell(&format!("request to the provisioner at {} failed: {failed:#}", found.api.ip()));
                if Some(found) == given {
                    sleep(AGAIN).await;
                    attempts.begin(found, &joiner.trust, delegation, &joiner.key);
                }
            }
            () = sleep(ALIVE) => notify("WATCHDOG=1\n"),
        }
    }
}

/// An address that an operator gave. Artifacts are on port 80, until the provisioner names another.
fn without_beacon(api: SocketAddr) -> Found {
    let http = SocketAddr::new(api.ip(), DEFAULT_HTTP_PORT);
    Found { api, http, instance: InstanceId([0; 8]), sequence: 0, delegation: 0 }
}

impl Joiner<'_> {
    /// Says hello until there is a manifest.
    async fn ask(&mut self, found: Found, mut provisioner: Provisioner) -> anyhow::Result<BootRecord> {
        loop {
            let IpAddr::V4(at) = found.api.ip() else { bail!("the provisioner has no IPv4 address") };
            let port =
                port_towards(&[at]).context("this machine has no address on the provisioner's network")?;
            let hello = boot_record::hello(&self.inventory, self.root.numbers()?.seen(), port.mac);
            match provisioner.hello(&hello).await? {
                Answer::Boot => {
                    let mut record = boot_record::record(Some(port), &self.inventory, Some(found.api), found.http.port());
                    if self.take_manifest(&mut provisioner, &mut record).await? {
                        boot_record::save(self.root, &record)?;
                        return Ok(record);
                    }
                    self.tell("the provisioner has no manifest for this machine yet");
                }
                Answer::Wait(wait) => self.tell(&wait.reason),
                // Its disk is never written.
                Answer::Install(_) | Answer::Erase(_) | Answer::Removed(_) => self.tell(
                    "the provisioner wants to install this machine, but adopted machines are never installed (hint: set os = \"keep\" for it in cluster.toml)",
                ),
            }
            sleep(AGAIN).await;
        }
    }

    /// Returns whether the provisioner had one. It is verified before it is saved.
    async fn take_manifest(
        &self,
        provisioner: &mut Provisioner,
        record: &mut BootRecord,
    ) -> anyhow::Result<bool> {
        let status = self.status(record, "fetching the manifest");
        let request = SyncRequest::new(status, self.root.numbers()?.seen());
        let reply = provisioner.sync(&request).await?;
        record.http_port = reply.http_port.unwrap_or(record.http_port);
        if let Some(roster) = &reply.roster {
            accept::roster(self.root, &self.trust, roster)?;
        }
        let Some(manifest) = &reply.manifest else { return Ok(false) };
        let now = Some(unix_ms() / 1000).filter(|now| *now >= self.trust.build_epoch);
        let me = self.key.public().fingerprint();
        first_manifest(self.root, &self.trust, me, record.detected, now, manifest)?;
        Ok(true)
    }

    /// For systemd, the log and `muster-agent status`.
    fn tell(&mut self, why: &str) {
        notify(&format!("STATUS=not joined yet: {}\nWATCHDOG=1\n", why.replace('\n', " ")));
        if self.told.as_deref() != Some(why) {
            tracing::info!("{why}");
            self.told = Some(why.into());
        }
        let record = boot_record::record(None, &self.inventory, None, DEFAULT_HTTP_PORT);
        if let Ok(json) = serde_json::to_vec(&self.status(&record, why)) {
            // An error does no harm: the next attempt writes it again.
            let _lost = self.root.publish(STATUS, &json);
        }
    }

    fn status(&self, record: &BootRecord, why: &str) -> Status {
        let key = self.key.public().fingerprint();
        Status {
            address: record.address.map(|cidr| cidr.address),
            sequence: uptime_ms(),
            adopted: true,
            ..blank_status(self.root.as_path(), key, record.boot, &self.inventory, &record.kernel_release)
        }
        .with_conditions(Conditions::from_iter([ConditionCode::NeedsProvisioner.because(why)]))
    }
}
