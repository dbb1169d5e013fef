//! Kills the provisioner (SIGKILL) in every exchange of an install and starts it again: before it gets the request,
//! after it has replied but the reply is lost, and after the reply has arrived. Each time there must be exactly one
//! install: one order, one claim, one marker `installed`, the right root file system, and a next boot from the disk.

/// Runs one boot of the boot image, and reads the disk.
mod boot;
/// An undeclared machine is left as it was.
mod bystander;
/// When to kill.
mod cut;
/// Only the confirmed disk is written to.
mod disks;
/// The proxy that sees every exchange.
mod middle;
/// A network boot fails.
mod netboot;
/// Reads the provisioner's database.
mod rows;

use boot::{Boot, boot, find_data_partition, read, read_marker};
use cut::{Exchange, Moment, Trigger};
use middle::{MIDDLE, Middle, Relay};
use muster::store::rows::OrderState;
use muster_agent::disk::plan::{Sizes, plan};
use muster_protocol::hello::Answer;
use muster_protocol::marker::MarkerState;
use netns::must;
use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::container::blank::DISK_BYTES;
use rig::provisioner::Provisioner;
use rig::wait::LIMIT;
use std::process::Command;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

/// What each further attempt may write: zeros at both ends of the disk (32 MiB), tables, a new boot partition, and the
/// image's one frame of zeros, which is skipped only on a blank disk. One more frame has 4 MiB and would exceed this:
/// what is already in the slot must not be written again.
const ANOTHER_ATTEMPT: u64 = 42 << 20;

/// One test for all exchanges: they share one provisioner with its images, and one undisturbed install to compare with.
#[test]
#[ignore = "slow; needs machines"]
fn a_provisioner_killed_at_any_step_leads_to_one_install() {
    let prepared = Cluster::build(Mode::Installer, Config::new(1, 0));
    let image = rig::images::small_root();
    let install = |cut| install(prepared.copy(Mode::Installer), &image, cut);
    let undisturbed = install(None);
    println!("without a kill: {undisturbed:?}");
    assert_eq!(undisturbed.attempts, 1);
    // Steps without a request of their own are covered by the report that they are done.
    let done = |step: &str| Exchange::StepDone(step.into());
    let exchanges = [
        Exchange::Order,
        Exchange::Claim,
        Exchange::Fetch("index"),
        done("wipe"),
        done("partition"),
        Exchange::Fetch("blob"),
        done("verify"),
        Exchange::Fetch("uki"),
        done("seed"),
        done("bootentry"),
        done("mark"),
        Exchange::Installed,
    ];
    // Six installs at the same time, each on its own LAN. Most of the time they wait.
    for pair in exchanges.chunks(2) {
        std::thread::scope(|scope| {
            for exchange in pair {
                for moment in [Moment::RequestLost, Moment::ReplyLost, Moment::ReplySent] {
                    let cut = format!("{exchange:?} {moment:?}");
                    let (install, name) = (&install, cut.clone());
                    let install = move || {
                        let work = install(Some((exchange.clone(), moment)));
                        println!("{cut}: {work:?}");
                        // The log is counted too.
                        let more = (work.attempts - 1) * ANOTHER_ATTEMPT + (256 << 10);
                        assert!(work.bytes_written <= undisturbed.bytes_written + more, "{cut}: {work:?}");
                    };
                    // The message of a panic contains the thread's name.
                    std::thread::Builder::new().name(name).spawn_scoped(scope, install).unwrap();
                }
            }
        });
    }
}

pub(crate) enum Event {
    Killed,
    Ended(Boot),
}

/// Sends the end of a boot. Nobody hears it if the test has ended before.
fn event(events: &Sender<Event>) -> impl FnOnce(Boot) + Send + 'static {
    let events = events.clone();
    move |boot| drop(events.send(Event::Ended(boot)))
}

/// What the installer did in the first boot.
#[derive(Debug, Clone, Copy)]
struct Work {
    bytes_written: u64,
    attempts: u64,
}

/// Installs the machine, boots it from its disk and checks everything. With a cut, the provisioner is killed there and
/// started again.
fn install(cluster: Cluster, image: &[u8], cut: Option<(Exchange, Moment)>) -> Work {
    let (cluster, (events, received)) = (Arc::new(cluster), channel());
    let (provisioner, machine) = (&cluster.provisioner, cluster.machine(1));
    let host = cluster.lan.host("middle", MIDDLE).unwrap();
    // The proxy speaks with this key. A new one would reach the firmware only after the first answer.
    machine.set_key(&rig::container::seeded::key(1));
    middle::detour(&machine.netns);
    let cuts = u32::from(cut.is_some());
    let middle = Middle::start(
        &host,
        Relay {
            trigger: Mutex::new(Trigger::new(cut)),
            artifacts: rows::artifacts(provisioner),
            cluster: cluster.clone(),
            events: events.clone(),
            hellos: Arc::default(),
        },
    );
    provisioner.serve();
    cluster.admit().unwrap();

    boot(machine, event(&events));
    let (first, kills) = follow(&received, provisioner, cuts);
    machine.power_off();
    assert_eq!(first.end, "restart");
    assert_eq!(kills, cuts, "the provisioner was killed");
    let attempts = machine.installs() as u64;

    // What is on the disk.
    let marker = read_marker(machine);
    let plan = plan(DISK_BYTES, 512, &Sizes::STANDARD, marker.cluster, marker.order).unwrap();
    assert_eq!(marker.state, MarkerState::Installed);
    assert_eq!(marker.key, machine.key().unwrap().public().fingerprint());
    assert!(read(machine, plan.slots[0].bytes.start, image.len()) == image, "another root");
    let data = format!("{}?offset={}", machine.disk_path().display(), plan.data.bytes.start);
    must(Command::new("e2fsck").args(["-f", "-n", &data]));

    // The next boot.
    let partition = find_data_partition(machine, &plan);
    boot(machine, event(&events));
    let (second, _) = follow(&received, provisioner, 0);
    machine.power_off();
    drop(partition);
    assert_eq!(second.end, "boot [A]");
    assert_eq!(machine.count("agent.log", "no answer in time"), 0);
    let (hello, answer) = middle.last_hello();
    assert_eq!(answer, Answer::Boot);
    assert!(hello.marker.is_some_and(|said| said.installed && said.order == marker.order));

    // What the provisioner remembers.
    provisioner.kill();
    let orders = rows::orders(provisioner);
    let [order] = &orders[..] else { panic!("there must be one order: {orders:#?}") };
    assert_eq!((order.order.number, order.order.key), (marker.order, marker.key));
    assert!(matches!(order.state, OrderState::Done { .. }), "{order:?}");
    let events = rows::events(provisioner);
    for once in [
        format!("install started (order {})", marker.order),
        format!("install finished (order {})", marker.order),
    ] {
        assert_eq!(events.iter().filter(|event| **event == once).count(), 1, "{once}: {events:#?}");
    }
    Work { bytes_written: first.bytes_written, attempts }
}

/// Waits until the boot has ended. Starts the provisioner again whenever it was killed, and counts that.
fn follow(events: &Receiver<Event>, provisioner: &Provisioner, cuts: u32) -> (Boot, u32) {
    let (mut boot, mut kills) = (None, 0);
    // The event of a kill in the last exchange can arrive after the end of the boot.
    while boot.is_none() || kills < cuts {
        match events.recv_timeout(LIMIT) {
            Ok(Event::Killed) => {
                kills += 1;
                provisioner.serve();
            }
            Ok(Event::Ended(ended)) => boot = Some(ended),
            Err(error) => panic!("{error}, {boot:?} after {kills} kills"),
        }
    }
    (boot.unwrap(), kills)
}
