//! Boots two hundred simulated machines from the real provisioner, and measures its
//! memory before and meanwhile.
//!
//! The provisioner gets the same packets as from real machines: the broadcast, a TFTP transfer in blocks of
//! 1468 bytes and windows of 4, all at the same time, and over TLS a hello and a status with a key of its
//! own. The machines share eight addresses, and each has a thread. Blocks are only counted.

use crate::peers::Load;
use crate::support::api::{ask, cluster_toml, hello, status};
use crate::support::home::{Home, agent};
use crate::support::lan::QuietLan;
use crate::support::pxe;
use crate::support::{block_on, memory_mib};
use crate::{at_most, dist};
use muster_protocol::sync::{Report, ReportReply};
use muster_protocol::{
    dhcp::MessageType, hello::Answer, ids::Mac, keys::SecretKey, signed::Trust, status::State,
};
use rig::images::noise;
use rig::lan::PROVISIONER;
use std::time::{Duration, Instant};

const MACHINES: u8 = 200;
const DOWNLOAD: Duration = Duration::from_secs(10);

pub(super) fn measure(lan: &QuietLan) -> bool {
    let ours = lan.provisioner();
    ours.ip(&["addr", "flush", "dev", "eth0"]).unwrap();
    ours.ip(&["addr", "add", "10.77.0.1/16", "dev", "eth0"]).unwrap();
    // The API accepts 32 connections from one address.
    let hosts: Vec<_> = (50..58).map(|n| lan.add_host(n)).collect();
    let home = Home::new(&configuration());
    home.register_images(&noise(32 << 20, 0));
    let service = home.serve_with(ours, &dist("muster"), &[]);
    let met = at_most("provisioner idle, RSS in MiB", memory_mib(service.pid(), "VmRSS"), 24.0);
    for n in 0..MACHINES {
        pxe::offer(&hosts[0], &pxe::edk2(mac(n), MessageType::Discover), PROVISIONER).expect("an offer");
    }
    // Each machine waits until all have their threads.
    let all = std::sync::Arc::new(std::sync::Barrier::new(MACHINES.into()));
    let machines = (0..MACHINES).zip(hosts.iter().cycle()).map(|(n, host)| {
        let (trust, all) = (home.local.trust(), all.clone());
        host.run(move || {
            all.wait();
            boot(n, &trust)
        })
    });
    let got = Vec::from_iter(Vec::from_iter(machines).into_iter().map(|machine| machine.join().unwrap()));
    let (bytes, starved) = (got.iter().sum::<usize>(), got.iter().filter(|bytes| **bytes == 0).count());
    println!("{MACHINES} machines got {} MB by TFTP in {DOWNLOAD:?}", bytes / 1_000_000);
    let met = met & at_most("machines that got nothing", starved as f64, 0.0);
    met & at_most("provisioner meanwhile, peak RSS in MiB", memory_mib(service.pid(), "VmHWM"), 96.0)
}

/// All machines are declared, but none is approved. So each boots, says hello and waits.
fn configuration() -> String {
    let machine = |n: u8| {
        let role = if n == 0 { "server" } else { "worker" };
        let address = 10 + u32::from(n);
        format!(
            "[[machine]]\nname = \"node-{n}\"\nclass = \"mini-pc\"\nrole = \"{role}\"\nmac = [\"{}\"]\n\
             address = \"10.77.1.{address}/16\"\n",
            mac(n)
        )
    };
    cluster_toml("bench", "eth0") + &(0..MACHINES).map(machine).collect::<String>()
}

fn mac(n: u8) -> Mac {
    Mac([2, 0, 0, 0, 0, n])
}

/// Returns how many bytes the machine got by TFTP.
fn boot(n: u8, trust: &Trust) -> usize {
    let bytes = Load::Tftp { window: 4 }.download(PROVISIONER, Instant::now() + DOWNLOAD);
    let key = SecretKey::from_seed([n; 32]);
    block_on(async {
        let mut client = agent(trust, &key);
        let answer: Answer = ask(&mut client, "/agent/hello", &hello(n, n)).await.unwrap();
        assert!(matches!(answer, Answer::Wait(_)), "{answer:?}");
        let report = Report { status: status(&key, State::Waiting), installed: None, log: Vec::new() };
        let _: ReportReply = ask(&mut client, "/agent/v1/report", &report).await.unwrap();
    });
    bytes
}
