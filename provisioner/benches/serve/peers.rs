//! Compares `muster serve` with the servers of `tests/bench/peers.sh`.
//!
//! All serve the same file of 64 MiB to the same clients. They take turns, each for a fixed time, and the median of
//! the turns counts. Clients and servers share the processors, so ratios say more than speeds.

use crate::support::home::{Home, Isolated, config};
use crate::support::lan::{HostExt, QuietLan};
use crate::support::{read_head, tftp::Client};
use crate::{BOOT_FILE, at_least, dist, percentile};
use muster::store::artifacts;
use muster_protocol::ids::Digest;
use netns::Netns;
use rig::lan::{PROVISIONER, listens};
use rig::{child::Child, images::noise, provisioner::Provisioner, wait::wait};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};
use std::{fs, process::Command};

const TFTP_PEERS: &[&str] = &[
    "dnsmasq -k -p0 --user=root --conf-file=/dev/null --pid-file --interface=eth0 --bind-interfaces \
     --enable-tftp --quiet-tftp --tftp-max=200 --tftp-root=ROOT",
    "in.tftpd -L -4 -u root -s ROOT",
    "atftpd --daemon --no-fork --user root.root --maxthread 200 --no-multicast ROOT",
];
const NGINX: &str = "nginx -e /dev/null -c ROOT/nginx.conf";
const NGINX_CONFIG: &str = "daemon off; worker_processes 1; pid ROOT/nginx.pid; user root;
    events { worker_connections 512; }
    http {
        access_log off; sendfile on; tcp_nopush on; keepalive_timeout 65;
        client_body_temp_path ROOT/a; proxy_temp_path ROOT/b; fastcgi_temp_path ROOT/c;
        uwsgi_temp_path ROOT/d; scgi_temp_path ROOT/e;
        server { listen 80; location /boot/ { alias ROOT/; } }
    }";
/// Many short turns, because a host's speed changes from one second to the next.
const SHORT_TURNS: &[Duration] = &[Duration::from_millis(100); 41];
/// Fifty connections need some time to reach their speed.
const HTTP_TURNS: &[Duration] = &[Duration::from_millis(1500); 5];
/// The others wait a second for each lost packet.
const LONG_TURN: &[Duration] = &[Duration::from_secs(4)];

pub(super) fn tftp(lan: &QuietLan) -> bool {
    let comparison = Comparison::start(lan, TFTP_PEERS, 69);
    let mut met = true;
    for (window, limit) in [(1, 0.95), (4, 0.95), (16, 1.0), (64, 1.0)] {
        let (ours, best) =
            comparison.run(&format!("TFTP, window {window}"), Load::Tftp { window }, 1, SHORT_TURNS);
        met &= at_least("  times the best other", ours / best, limit);
    }
    comparison.run("TFTP, window 1, 50 clients", Load::Tftp { window: 1 }, 50, LONG_TURN);
    met
}

pub(super) fn loss(lan: &QuietLan) -> bool {
    let comparison = Comparison::start(lan, TFTP_PEERS, 69);
    let mut met = true;
    for (percent, window) in [(1, 1), (1, 16), (5, 1), (5, 16)] {
        lan.lose(percent);
        let what = format!("TFTP, {percent} % lost both ways, window {window}");
        let (ours, best) = comparison.run(&what, Load::Tftp { window }, 1, LONG_TURN);
        met &= at_least("  times the best other", ours / best, 5.0);
    }
    met
}

pub(super) fn http(lan: &QuietLan) -> bool {
    let comparison = Comparison::start(lan, &[NGINX], 80);
    let mut met = true;
    for clients in [1, 7, 50] {
        let turns = if clients == 1 { SHORT_TURNS } else { HTTP_TURNS };
        let (ours, nginx) = comparison.run(&format!("HTTP, {clients} at once"), Load::Http, clients, turns);
        met &= at_least("  times nginx", ours / nginx, 0.8) & at_least("  Gbit/s", ours * 8.0 / 1000.0, 10.0);
    }
    met
}

struct Comparison {
    /// Ours is the first.
    servers: Vec<Contender>,
    client: Netns,
    _service: Provisioner<Isolated>,
    _home: Home,
}

struct Contender {
    name: &'static str,
    address: Ipv4Addr,
    /// Not for ours. Dropping the host also ends the server's children.
    _running: Option<(Child, Netns)>,
}

impl Comparison {
    fn start(lan: &QuietLan, peers: &[&'static str], port: u16) -> Self {
        let programs =
            netns::must(&mut Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/bench/peers.sh")));
        let (home, file) = (Home::new(&config("bench")), noise(64 << 20, 0));
        home.register_images(&file);
        let root = home.path("peers").display().to_string();
        let link = format!("{root}/{BOOT_FILE}");
        fs::create_dir(&root).unwrap();
        fs::hard_link(artifacts::path(&home.state().artifacts(), &Digest::of(&file)), &link).unwrap();
        fs::set_permissions(link, fs::Permissions::from_mode(0o644)).unwrap();
        fs::write(format!("{root}/nginx.conf"), NGINX_CONFIG.replace("ROOT", &root)).unwrap();
        let host_at = |number| {
            let host = lan.add_host(number);
            lan.set_offload(&host, "on");
            host
        };
        lan.set_offload(lan.provisioner(), "on");
        let service = home.serve_with(lan.provisioner(), &dist("muster"), &[]);
        let mut servers = vec![Contender { name: "muster", address: PROVISIONER, _running: None }];
        for (line, number) in peers.iter().zip(2..) {
            let (name, address) = (line.split(' ').next().unwrap(), Ipv4Addr::new(10, 77, 0, number));
            let (host, line) = (host_at(number), line.replace("ROOT", &root));
            let running = host.start(&format!("{}/run", programs.trim()), &Vec::from_iter(line.split(' ')));
            wait(&format!("{name} listens"), || listens(&host, port));
            servers.push(Contender { name, address, _running: Some((running, host)) });
        }
        Self { servers, client: host_at(50), _service: service, _home: home }
    }

    /// Prints the speed of each server. Returns ours and that of the best other one, in MB/s.
    fn run(&self, what: &str, load: Load, clients: usize, turns: &[Duration]) -> (f64, f64) {
        let mut speeds = vec![Vec::new(); self.servers.len()];
        for turn in turns {
            for (server, speeds) in self.servers.iter().zip(&mut speeds) {
                let (address, began) = (server.address, Instant::now());
                let until = began + *turn;
                let start = |_| self.client.run(move || load.download(address, until));
                let running: Vec<_> = (0..clients).map(start).collect();
                let bytes: usize = running.into_iter().map(|client| client.join().unwrap()).sum();
                speeds.push(bytes as f64 / 1e6 / began.elapsed().as_secs_f64());
            }
        }
        let medians: Vec<f64> = speeds.into_iter().map(|speeds| percentile(speeds, 50)).collect();
        let shown =
            self.servers.iter().zip(&medians).map(|(server, speed)| format!("{} {speed:.2}", server.name));
        println!("{what}, MB/s: {}", Vec::from_iter(shown).join(", "));
        (medians[0], percentile(medians[1..].into(), 100))
    }
}

#[derive(Clone, Copy)]
pub(super) enum Load {
    Tftp { window: u16 },
    Http,
}

impl Load {
    /// Downloads the boot file again and again. Returns how many bytes have arrived.
    pub(super) fn download(self, server: Ipv4Addr, until: Instant) -> usize {
        let mut bytes = 0;
        while Instant::now() < until {
            match self {
                Self::Tftp { window } => {
                    let options = [("blksize", "1468"), ("windowsize", &window.to_string())];
                    let options = if window == 1 { &options[..1] } else { &options };
                    Client::new(server, 0)
                        .download(BOOT_FILE, options, Some(until), |block, _| bytes += block.len());
                }
                Self::Http => bytes += download_by_http(server, until),
            }
        }
        bytes
    }
}

fn download_by_http(server: Ipv4Addr, until: Instant) -> usize {
    let mut stream = TcpStream::connect((server, 80)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let request = format!("GET /boot/{BOOT_FILE} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let head = read_head(&mut stream).unwrap();
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    let mut buffer = vec![0; 256 << 10];
    let reads = std::iter::repeat_with(|| stream.read(&mut buffer).unwrap());
    reads.take_while(|bytes| *bytes > 0 && Instant::now() < until).sum()
}
