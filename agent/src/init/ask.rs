//! Finds the provisioner and asks it until there is something to do.
//!
//! A machine whose disk can boot stops asking after a time limit and boots. One that may be somebody else's
//! restarts into its own system when it is dismissed or nobody answers. Any other machine asks for ever.

use super::decide::{self, Next};
use super::machine::Machine;
use super::network::Net;
use super::ports::{LINK_MS, Port, find_fastest, port_to};
use super::stranger::{self, Standing};
use super::{inventory, own_disk, phases};
use crate::clock::uptime_ms;
use crate::detect::nics;
use crate::net::find::{ConnectionAttempts, Found};
use crate::talk::Provisioner;
use anyhow::Context;
use muster_protocol::hello::{Answer, wait};
use muster_protocol::ids::Number;
use muster_protocol::order::Order;
use muster_protocol::removal::EraseOrder;
use muster_protocol::signed::Verified;
use muster_protocol::slot::SlotId;
use muster_protocol::status::State;
use std::future::Future;
use std::path::Path;
use tokio::time::{Duration, Instant, sleep, sleep_until, timeout_at};

/// What to do after asking.
pub(super) enum Decision {
    Boot {
        slots: Vec<SlotId>,
    },
    Install {
        order: Box<Verified<Order>>,
        provisioner: Box<Provisioner>,
        found: Found,
    },
    Erase {
        order: Box<Verified<EraseOrder>>,
        provisioner: Box<Provisioner>,
    },
    /// This install was removed from the cluster: run the phases again without it.
    SetAside(Number),
    /// A disk of this cluster appeared late: run the phases again.
    StartOver,
    /// This is somebody else's PC.
    Leave,
}

/// Time to read why the machine restarts.
const BEFORE_LEAVING: Duration = Duration::from_secs(10);

/// How long a machine that can boot waits for an answer. It waits longer if a reinstall was announced, because
/// spanning tree in the network switch can block the port for 30 s.
fn answer_limit(reinstall_pending: bool) -> Duration {
    Duration::from_secs(if reinstall_pending { 600 } else { 10 })
}

/// 5 s ± 20 %, so that machines that were switched on together do not all ask at the same time.
fn retry_delay(jitter: u16) -> Duration {
    Duration::from_millis(4000 + u64::from(jitter) % 2001)
}

/// A state is shown on the console after it has lasted this long.
const STABLE_FOR: Duration = Duration::from_secs(2);

/// How often the log repeats that no provisioner was found.
const REMIND: Duration = Duration::from_secs(30);

pub(super) async fn ask(machine: &mut Machine, net: &mut Net) -> anyhow::Result<Decision> {
    let without_answer = decide::next(&machine.facts()?, None);
    let deadline = match (&without_answer, &machine.own_disk) {
        (Next::Boot { .. }, Some(own_disk)) => {
            Some(Instant::now() + answer_limit(own_disk.marker.reinstall_pending))
        }
        (
            Next::Boot { .. } | Next::Install(_) | Next::Erase(_) | Next::SetAside(_) | Next::Wait { .. },
            _,
        ) => None,
    };
    let (mut failed, mut answered) = (None, Instant::now());
    loop {
        let leave = machine.leaves()?.then(|| answered + stranger::WAITS);
        let (found, provisioner) = match within(deadline.or(leave), find(machine, net, failed)).await {
            Some(found) => match found? {
                Some(found) => found,
                None => return Ok(Decision::StartOver),
            },
            None if leave.is_some() => {
                let why = machine.console_status().reason.unwrap_or_default();
                return Ok(leave_after(machine, &format!("nothing was written to this machine; {why}")).await);
            }
            None => return boot_without_answer(without_answer),
        };
        match within(deadline, ask_until_decided(machine, net, found, provisioner, &mut answered)).await {
            Some(Ok(decision)) => return Ok(decision),
            Some(Err(error)) => {
                tracing::warn!(provisioner = %found.api, "{error:#}");
                machine.provisioner = None;
                failed = Some(conversation_failed(found, &error));
                sleep(Duration::from_secs(1)).await;
            }
            None => return boot_without_answer(without_answer),
        }
    }
}

/// Shows why the machine restarts, long enough to read it.
async fn leave_after(machine: &mut Machine, why: &str) -> Decision {
    let reason = format!("restarting in {} seconds: {why}", BEFORE_LEAVING.as_secs());
    tracing::info!("{reason}");
    machine.show(State::Waiting, Some(&reason));
    sleep(BEFORE_LEAVING).await;
    Decision::Leave
}

fn boot_without_answer(without_answer: Next) -> anyhow::Result<Decision> {
    match without_answer {
        Next::Boot { slots } => {
            tracing::info!("no answer in time; booting from the disk");
            Ok(Decision::Boot { slots })
        }
        // Only machines that can boot have a deadline.
        Next::Install(_) | Next::Erase(_) | Next::SetAside(_) | Next::Wait { .. } => {
            anyhow::bail!("bug: timed out waiting for the provisioner, but there is nothing to boot")
        }
    }
}

async fn within<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, work).await.ok(),
        None => Some(work.await),
    }
}

fn conversation_failed(found: Found, error: &anyhow::Error) -> String {
    format!("request to the provisioner at {} failed: {error:#}", found.api.ip())
}

/// Returns the first sender of a beacon that proves to be the provisioner, or `None` when the disks changed
/// meanwhile. `failed` is the error of the last conversation; it is shown until something better is known.
async fn find(
    machine: &mut Machine,
    net: &mut Net,
    mut failed: Option<String>,
) -> anyhow::Result<Option<(Found, Provisioner)>> {
    // If every conversation fails, the next beacon always comes before the next look at the disks.
    machine.note_progress();
    let (trust, key) = (machine.trust()?.clone(), machine.key()?.secret.clone());
    let delegation = machine.numbers.delegation;
    let mut attempts = ConnectionAttempts::default();
    let mut look = Instant::now() + STABLE_FOR;
    let mut reminded: Option<Instant> = None;
    // Beacons arrive even on a port without an address. Keep the last one until this machine can answer.
    let mut last_beacon: Option<Found> = None;
    loop {
        let ports = net.ports.borrow_and_update().clone();
        let (reason, addressed) = why_no_provisioner(&ports);
        let reason = with_missing_drivers(reason, Path::new("/"));
        let reason = failed.as_ref().filter(|_| addressed).unwrap_or(&reason);
        machine.set_state(State::Netbooted, Some(reason));
        if let Some(found) = last_beacon.take_if(|_| addressed) {
            attempts.begin(found, &trust, delegation, &key);
        }
        if addressed && reminded.is_none_or(|at| at.elapsed() >= REMIND) {
            tracing::info!("no provisioner found yet; listening on 7480/udp");
            reminded = Some(Instant::now());
        }
        tokio::select! {
            found = net.beacons.next(&trust, delegation) => {
                last_beacon = Some(found.context("listening for the provisioner")?);
            }
            (found, tried) = attempts.next() => match tried {
                Ok(provisioner) => {
                    tracing::info!(provisioner = %found.api, "provisioner found");
                    return Ok(Some((found, provisioner)));
                }
                Err(error) => failed = Some(conversation_failed(found, &error.into())),
            },
            changed = net.ports.changed() => {
                changed.context("the network task has stopped")?;
                look = Instant::now() + STABLE_FOR;
            }
            () = sleep_until(look) => {
                look = Instant::now() + STABLE_FOR;
                machine.print();
                if disks_changed(machine) {
                    return Ok(None);
                }
            }
        }
    }
}

/// Why no provisioner is found, judged by the ports, and whether any port has an address.
fn why_no_provisioner(ports: &[Port]) -> (String, bool) {
    if ports.is_empty() {
        ("no Ethernet port found; its driver may be missing from this image".into(), false)
    } else if ports.iter().all(|port| !port.carrier) {
        ("no link on any port; is the cable plugged in?".into(), false)
    } else if ports.iter().all(|port| port.address.is_none()) {
        ("waiting for a DHCP lease".into(), false)
    } else {
        ("no provisioner found yet; is `muster serve` running on this LAN?".into(), true)
    }
}

/// The cable may be in a NIC without a driver, also if another NIC has one.
fn with_missing_drivers(reason: String, root: &Path) -> String {
    let reason = super::thunderbolt::describe_blocked(root).map_or(String::new(), |it| it + "; ") + &reason;
    match nics::without_driver(root).join(", ") {
        ids if ids.is_empty() => reason,
        ids => format!(
            "no driver for the NIC with PCI ID {ids} (hint: kernel = \"backports\" in [image] may have one); {reason}"
        ),
    }
}

/// Sends hello until the answer is something to do. After an error, the provisioner must be found again.
async fn ask_until_decided(
    machine: &mut Machine,
    net: &mut Net,
    found: Found,
    mut provisioner: Provisioner,
    answered: &mut Instant,
) -> anyhow::Result<Decision> {
    machine.provisioner = Some(found.api);
    machine.http_port = found.http.port();
    let mut logged: Option<String> = None;
    // The fastest port often gets its lease last.
    let awaits_lease = |ports: &[Port]| ports.iter().any(|port| port.carrier && port.address.is_none());
    while machine.is_stranger() && awaits_lease(&net.ports.borrow()) && uptime_ms() < net.started_ms + LINK_MS
    {
        sleep(Duration::from_millis(100)).await;
    }
    loop {
        let ports = net.ports.borrow().clone();
        let mac = port_to(&ports, Some(found.api.ip())).context("no Ethernet port")?.mac;
        let mut hello = machine.hello(mac)?;
        // That port comes first in the entry of a new machine. No port had a link when the hardware was detected.
        if machine.is_stranger() && ports.len() > 1 {
            hello.inventory.nics = nics::read(Path::new("/"));
            hello.mac = find_fastest(&ports, &hello.inventory.nics, found.api.ip()).unwrap_or(mac);
        }
        let answer = provisioner.hello(&hello).await?;
        *answered = Instant::now();
        machine.standing = Standing::of(&answer);
        machine.note_progress();
        if hello.key_is_unsaved && !machine.is_stranger() {
            phases::node_key(machine)?;
            continue;
        }
        let now = uptime_ms();
        if machine.timeline.follow("agent", now) {
            tracing::info!("step admitted begins");
        }
        if decide::is_admitted(&answer) {
            machine.timeline.follow("admitted", now);
        }
        match decide::next(&machine.facts()?, Some(&answer)) {
            Next::Boot { slots } => {
                if let Answer::Install(_) = answer {
                    tracing::warn!("the install order was refused; booting from the disk");
                }
                if let Answer::Erase(_) | Answer::Removed(_) = answer {
                    tracing::warn!("the erase order or removal notice was refused; booting from the disk");
                }
                tracing::info!("step boot begins");
                machine.show(State::Booting, None);
                send_report(machine, &mut provisioner).await;
                return Ok(Decision::Boot { slots });
            }
            Next::Install(order) => {
                let provisioner = Box::new(provisioner);
                return Ok(Decision::Install { order, provisioner, found });
            }
            Next::Erase(order) => return Ok(Decision::Erase { order, provisioner: Box::new(provisioner) }),
            Next::SetAside(install) => return Ok(Decision::SetAside(install)),
            Next::Wait { code: wait::DISMISSED, reason } => return Ok(leave_after(machine, &reason).await),
            Next::Wait { code, reason } => {
                // The same answer comes every few seconds. Log it once.
                if logged.as_ref() != Some(&reason) {
                    tracing::info!(code, reason, "waiting");
                    logged = Some(reason.clone());
                }
                machine.show(State::Waiting, Some(&reason));
                send_report(machine, &mut provisioner).await;
            }
        }
        sleep(retry_delay(super::random_u16()?)).await;
        super::end::reap();
        if disks_changed(machine) {
            return Ok(Decision::StartOver);
        }
    }
}

/// Sends a report. A failure is only logged.
async fn send_report(machine: &mut Machine, provisioner: &mut Provisioner) {
    if let Err(error) = machine.report(provisioner, None, None).await {
        tracing::warn!("cannot send a report: {error:#}");
    }
}

/// Looks for disks that appeared late. True if this changes which disk or install order the machine has.
fn disks_changed(machine: &mut Machine) -> bool {
    machine.note_progress();
    machine.coldplug.pass();
    let Ok(trust) = machine.trust() else { return false };
    let cluster = trust.cluster;
    let new = inventory::refresh(machine, Path::new("/"));
    if !new {
        return false;
    }
    let own_disk = own_disk::choose(
        own_disk::markers(Path::new("/")).after_removal_of(machine.removed_install),
        cluster,
    );
    let name = |own_disk: &Option<own_disk::OwnDisk>| {
        own_disk.as_ref().map(|own_disk| (own_disk.name.clone(), own_disk.marker.order))
    };
    if name(&own_disk) != name(&machine.own_disk) {
        tracing::info!("a disk of this cluster appeared late; starting over");
        return true;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::init::key::{KeyStorage, NodeKey};
    use crate::init::ports::Address;
    use crate::log::Log;
    use crate::net::find::Beacons;
    use crate::testing::{Cluster, loopback};
    use muster_protocol::beacon::{Beacon, BeaconMessage, PORT};
    use muster_protocol::ids::{Cidr, InstanceId, Mac};
    use muster_protocol::wire;

    #[test]
    fn a_nic_without_a_driver_is_named() {
        let root = tempfile::tempdir().unwrap();
        let add = |slot: &str, device: &str, class: &str| {
            let folder = root.path().join("sys/bus/pci/devices").join(slot);
            std::fs::create_dir_all(&folder).unwrap();
            for (name, value) in [("vendor", "0x10ec"), ("device", device), ("class", class)] {
                std::fs::write(folder.join(name), value).unwrap();
            }
            folder
        };
        std::os::unix::fs::symlink("r8169", add("0000:01:00.0", "0x8168", "0x020000").join("driver"))
            .unwrap();
        let _wifi = add("0000:02:00.0", "0xb852", "0x028000");
        assert_eq!(with_missing_drivers("no link".into(), root.path()), "no link");
        add("0000:03:00.0", "0x8127", "0x020000");
        let reason = with_missing_drivers("no link".into(), root.path());
        assert!(reason.starts_with("no driver for the NIC with PCI ID 10ec:8127 ("), "{reason}");
    }

    #[test]
    fn retries_are_five_seconds_give_or_take_a_fifth() {
        for jitter in [0, 1000, 2000, 2001, u16::MAX] {
            let wait = retry_delay(jitter);
            assert!(wait >= Duration::from_secs(4) && wait <= Duration::from_secs(6), "{wait:?}");
        }
    }

    #[test]
    fn an_announced_reinstall_is_waited_for_longer() {
        assert_eq!(answer_limit(false), Duration::from_secs(10));
        assert_eq!(answer_limit(true), Duration::from_secs(600));
    }

    fn machine_of(cluster: &Cluster) -> Machine {
        let mut machine = Machine::new(Box::leak(Box::new(Log::to_stderr())), "no kernel".into(), 0);
        machine.trust = Some(cluster.trust.clone());
        machine.key =
            Some(NodeKey { secret: cluster.node(1), storage: KeyStorage::Disk, other_in_firmware: None });
        machine
    }

    #[tokio::test]
    async fn a_machine_that_looks_for_the_provisioner_again_is_not_stuck() {
        let mut net = Net::of(vec![], Beacons::listen(loopback(249)).unwrap());
        let (mut machine, (alive, heard)) = (machine_of(&Cluster::new()), std::sync::mpsc::channel());
        machine.stuck_timer = Some(stranger::StuckTimer(alive));
        let _pending = tokio::time::timeout(Duration::ZERO, find(&mut machine, &mut net, None)).await;
        assert_eq!(heard.try_recv(), Ok(()));
    }

    /// An attacker replays recorded beacons from 64 addresses that accept connections and never answer.
    #[tokio::test]
    async fn calls_that_are_replayed_do_not_keep_the_provisioner_away() {
        let cluster = Cluster::new();
        let cidr = Cidr { address: loopback(250), prefix: 24 };
        let address = Some(Address { cidr, gateway: None, dns: vec![], ntp: vec![] });
        let port = Port { name: "eth0".into(), mac: Mac([2; 6]), carrier: true, address, clash: None };
        let mut net = Net::of(vec![port], Beacons::listen(cidr.address).unwrap());
        let mut machine = machine_of(&cluster);

        let real = cluster.provisioner((loopback(65), 0).into()).await;
        let silent = |n| std::net::TcpListener::bind((loopback(n), real.port())).unwrap();
        let _silent: Vec<_> = (1..=64).map(silent).collect();
        let beacon =
            Beacon { instance: InstanceId([3; 8]), sequence: 4, api_port: real.port(), http_port: 80 };
        let call = wire::encode(&BeaconMessage::Beacon(cluster.sign(&beacon)));
        for n in 1..=65 {
            let from = std::net::UdpSocket::bind((loopback(n), 0)).unwrap();
            from.send_to(&call, (cidr.address, PORT)).unwrap();
        }

        // One silent address alone would take longer.
        let found = tokio::time::timeout(crate::talk::LIMIT, find(&mut machine, &mut net, None)).await;
        let (found, _open) = found.expect("the silent ones were waited for").unwrap().unwrap();
        assert_eq!(found.api, real);
    }
}
