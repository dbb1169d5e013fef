//! Tests that one host with 64 addresses, which takes all that it can get, does not
//! keep a machine from booting, being installed, and joining.

use crate::support::api::{hello, status};
use crate::support::home::{BINARY, Home, ask, config, order};
use crate::support::lan::{HostExt, QuietLan};
use crate::support::tftp::{Client, ack, read_request};
use crate::support::{block_on, memory_mib};
use muster_identity::{Expect, Identity, client_config};
use muster_protocol::etcd::ServerReport;
use muster_protocol::ids::Number;
use muster_protocol::keys::SecretKey;
use muster_protocol::signed::Trust;
use muster_protocol::status::State;
use muster_protocol::sync::{Claim, ClaimAnswer, Report, ReportReply, SyncReply, SyncRequest};
use muster_protocol::wire;
use netns::must;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rig::lan::PROVISIONER;
use rig::{images::noise, wait::wait};
use rustls::{ClientConfig, pki_types::ServerName};
use std::{
    net::Ipv4Addr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream, UdpSocket},
    sync::oneshot,
    time::{sleep, timeout},
};
use tokio_rustls::TlsConnector;

const ADDRESSES: u16 = 64;
/// For all requests of the machine together. Without the other host they take a tenth of a second, and 10 s
/// if it has to wait until the API closes silent connections. Nothing in between would be right on every host.
const DEADLINE: Duration = Duration::from_secs(9);
const MOST_MIB: f64 = 256.0;

#[test]
#[ignore = "slow; needs namespaces, ethtool, nft, curl"]
fn a_host_with_64_addresses_keeps_no_machine_from_booting() {
    let lan = QuietLan::with(&["curl", "ss"]);
    let (soft, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, soft.max(most.min(16_384)), most).unwrap();
    let (host, machine) = (lan.provisioner(), lan.add_host(11));
    let hostile = lan.add_host_without_address(100);
    hostile.add_addresses((0..ADDRESSES).map(address));
    let home = Home::new(&config("lab"));
    let boot = noise(4 << 20, 0);
    home.register_images(&boot);
    let trust = home.local.trust();
    // With the usual limit of a service.
    let service = home.serve_with(host, "sh", &["-c", r#"ulimit -Sn 1024 && exec "$0" "$@""#, BINARY]);
    service.must(&["admission", "open", "--for", "30m"]);

    let (go_on, next) = oneshot::channel::<()>();
    let ((flood_on, full), (stop, stopped)) = (oneshot::channel::<()>(), oneshot::channel::<()>());
    let (attacked, large_hello) = (trust.clone(), large_hello());
    let attack = hostile.run(move || {
        block_on(async move {
            take_transfers();
            let _ = next.await;
            take_connections();
            let _ = full.await;
            keep_busy(&attacked, &large_hello);
            let _ = stopped.await;
        });
    });
    // Each transfer has a socket of its own, at the address that was asked.
    let transfers = || must(host.command("ss").arg("-Huan")).matches(" 10.77.0.1%eth0:").count();
    wait("all transfers are taken", || transfers() >= 512);
    drop(go_on);
    // And nearly all of 1536 connections to the API and 384 downloads.
    let descriptors = || std::fs::read_dir(format!("/proc/{}/fd", service.pid())).unwrap().count();
    wait("all connections are taken", || descriptors() >= 2_400);
    drop(flood_on);

    let began = Instant::now();
    let options = [("blksize", "1468"), ("windowsize", "4")];
    assert!(machine.call(move || Client::new(PROVISIONER, 0).get("boot-x86_64.efi", &options)) == boot);
    println!("boot file by TFTP: {:?}", began.elapsed());
    let to = home.path("by-http");
    let mut curl = machine.command("curl");
    must(curl.args(["-sS", "--fail", "-o"]).arg(&to).arg("http://10.77.0.1/boot/boot-x86_64.efi"));
    assert!(std::fs::read(to).unwrap() == boot);
    println!("and by HTTP: {:?}", began.elapsed());
    let order = order(&machine, &trust);
    println!("and hello: {:?}", began.elapsed());
    let claim = Claim { order: order.number, disk: order.disk };
    let held: ClaimAnswer = ask(&machine, &trust, "/agent/v1/claim", &claim);
    assert!(matches!(held, ClaimAnswer::Held { .. }), "{held:?}");
    let status = status(&SecretKey::from_seed([1; 32]), State::Installing);
    let report = Report { status, installed: Some(order.number), log: Vec::new() };
    let _: ReportReply = ask(&machine, &trust, "/agent/v1/report", &report);
    println!("and install: {:?}", began.elapsed());
    // The permission to start k3s comes after the answer that nothing was there before.
    let [first, second]: [SyncReply; 2] =
        [(); 2].map(|()| ask(&machine, &trust, "/agent/v1/sync", &request(order.number)));
    assert!(first.roster.is_some() && second.grant.is_some(), "{first:?} {second:?}");
    println!("and join: {:?}", began.elapsed());
    assert!(began.elapsed() < DEADLINE, "{:?}", began.elapsed());
    let most = memory_mib(service.pid(), "VmHWM");
    println!("most memory: {most:.0} MiB");
    assert!(most < MOST_MIB, "{most}");
    drop(stop);
    attack.join().unwrap();
}

fn address(n: u16) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 77, 0, 100).to_bits() + u32::from(n))
}

/// Of a server without data.
fn request(installed: Number) -> SyncRequest {
    SyncRequest {
        installed: Some(installed),
        server: Some(ServerReport::blank()),
        wants_grant: true,
        ..SyncRequest::new(status(&SecretKey::from_seed([1; 32]), State::Installed), Default::default())
    }
}

/// Starts 16 transfers from each address that stop after the first block, until the runtime ends.
fn take_transfers() {
    for n in 0..ADDRESSES * 16 {
        tokio::spawn(begin_transfer(address(n % ADDRESSES)));
    }
}

/// Opens 8 downloads and 24 connections to the API from each address that take almost
/// nothing, until the runtime ends.
fn take_connections() {
    for n in 0..ADDRESSES {
        let from = address(n);
        (0..8).for_each(|_| {
            drop(tokio::spawn(hold_connection(
                from,
                80,
                b"GET /boot/boot-x86_64.efi HTTP/1.1\r\nHost: x\r\n\r\n",
            )))
        });
        (0..24).for_each(|_| drop(tokio::spawn(hold_connection(from, 7480, b""))));
    }
}

/// Sends packets from each address to every port, and as much as it may on one connection to the API, until the
/// runtime ends. With hundreds of such connections, the test would measure TLS in an unoptimised build. Starts
/// last, because it also keeps this host's own processor busy.
fn keep_busy(trust: &Trust, hello: &Arc<[u8]>) {
    for n in 0..ADDRESSES {
        tokio::spawn(flood(address(n)));
        tokio::spawn(repeat_hello(address(n), trust.clone(), hello.clone()));
    }
}

async fn connect(from: Ipv4Addr, port: u16) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    // A small buffer, so that hardly anything that the server sends can wait here.
    socket.set_recv_buffer_size(4096)?;
    socket.bind((from, 0).into())?;
    socket.connect((PROVISIONER, port).into()).await
}

/// Keeps a connection open, and opens the next one when it is closed.
async fn hold_connection(from: Ipv4Addr, port: u16, says: &'static [u8]) {
    loop {
        if let Ok(mut stream) = connect(from, port).await
            && stream.write_all(says).await.is_ok()
        {
            while !matches!(stream.try_read(&mut [0]), Ok(0))
                && stream.take_error().is_ok_and(|e| e.is_none())
            {
                sleep(Duration::from_secs(1)).await;
            }
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// The request of a machine that is not in cluster.toml, with as many network cards as possible.
fn large_hello() -> Arc<[u8]> {
    let mut hello = hello(2, 99);
    let nics = vec![hello.inventory.nics[0].clone(); 50];
    while wire::encode(&hello).len() < 110 << 10 {
        hello.inventory.nics.extend_from_slice(&nics);
    }
    let hello = wire::encode(&hello);
    assert!((100 << 10..128 << 10).contains(&hello.len()), "{}", hello.len());
    let head = format!("POST /agent/hello HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n", hello.len());
    [head.into_bytes(), hello].concat().into()
}

async fn repeat_hello(from: Ipv4Addr, trust: Trust, hello: Arc<[u8]>) {
    let key = SecretKey::from_seed([from.octets()[3]; 32]);
    let identity = Identity::agent(trust.cluster, &key).unwrap();
    let config: Arc<ClientConfig> = client_config(&identity, &trust, Expect::Provisioner(0)).unwrap();
    loop {
        if let Ok(stream) = connect(from, 7480).await
            && let name = ServerName::IpAddress(std::net::IpAddr::V4(PROVISIONER).into())
            && let Ok(mut stream) = TlsConnector::from(config.clone()).connect(name, stream).await
        {
            while stream.write_all(&hello).await.is_ok()
                && stream.read(&mut [0; 4096]).await.is_ok_and(|read| read > 0)
            {}
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Acknowledges only the first block. The server keeps such a transfer for 30 s.
async fn begin_transfer(from: Ipv4Addr) {
    let socket = UdpSocket::bind((from, 0)).await.unwrap();
    loop {
        let _ = socket.send_to(&read_request(b"boot-x86_64.efi", &[]), (PROVISIONER, 69)).await;
        if let Ok(Ok((_, server))) = timeout(Duration::from_secs(1), socket.recv_from(&mut [0; 600])).await {
            let _ = socket.send_to(&ack(1), server).await;
            sleep(Duration::from_secs(20)).await;
        }
    }
}

async fn flood(from: Ipv4Addr) {
    let socket = UdpSocket::bind((from, 0)).await.unwrap();
    loop {
        for port in [67, 69, 4011, 7480] {
            let _ = socket.send_to(&[1; 300], (PROVISIONER, port)).await;
        }
        sleep(Duration::from_millis(10)).await;
    }
}
