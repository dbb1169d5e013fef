//! Tests a provisioner that has more ports, addresses, routes and servers than Muster needs.

use crate::support::boot_servers::Servers;
use crate::support::home::{Home, config};
use crate::support::lan::{HostExt, QuietLan};
use crate::support::{pxe, tftp};
use muster::boot::{published::Published, table::BootTable};
use muster_protocol::beacon::{BeaconMessage, PORT};
use muster_protocol::dhcp::{MessageType, code};
use muster_protocol::ids::Mac;
use muster_protocol::signed::{Recipient, SignedBy, Trust};
use muster_protocol::wire;
use netns::{Netns, must};
use rig::lan::{PROVISIONER, listens};
use rig::wait::{LIMIT, wait};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt, chown};
use std::time::Duration;

const MACHINE: Mac = Mac([2, 0, 0, 0, 0, 1]);
const BOOT_IMAGE: &str = "a boot image";
/// A link that leads nowhere, with a policy rule as Tailscale's.
const ADD_VPN: &str = "link add vpn0 type veth peer name far0; link set far0 arp off up; link set vpn0 arp off up; \
                       addr add 100.90.3.9/32 dev vpn0; rule add priority 5270 lookup 52";

fn run_ip(host: &Netns, commands: &str) {
    for command in commands.split(';') {
        must(host.command("ip").args(command.split_whitespace()));
    }
}

/// A new namespace may inherit another value from the host.
fn set_rp_filter(host: &Netns, value: &'static str) {
    host.call(move || {
        for link in std::fs::read_dir("/proc/sys/net/ipv4/conf").unwrap() {
            std::fs::write(link.unwrap().path().join("rp_filter"), value).unwrap();
        }
    });
}

fn home_with_images() -> Home {
    let home = Home::new(&config("lab"));
    home.register_images(BOOT_IMAGE.as_bytes());
    home
}

/// Uses each server as a machine does: offer, port 4011, TFTP, beacon, HTTP boot and API.
fn assert_boots(machine: &Netns, trust: &Trust, http_port: u16) {
    let mut discover = pxe::edk2(MACHINE, MessageType::Discover);
    assert_eq!(pxe::offer(machine, &discover, PROVISIONER).unwrap().siaddr, PROVISIONER);
    let mut request = pxe::edk2(MACHINE, MessageType::Request);
    request.ciaddr = [10, 77, 0, 11].into();
    pxe::ask_4011(machine, &request, PROVISIONER, 4011).unwrap();
    let loaded =
        machine.call(|| tftp::Client::new(PROVISIONER, 0).get("boot-x86_64.efi", &[("blksize", "8")]));
    assert_eq!(loaded, BOOT_IMAGE.as_bytes());

    let beacons = machine.call(|| pxe::socket(PORT));
    beacons.set_read_timeout(Some(LIMIT)).unwrap();
    let mut buffer = [0; 2048];
    let (length, sender) = beacons.recv_from(&mut buffer).unwrap();
    let Ok(BeaconMessage::Beacon(signed)) = wire::decode(&buffer[..length]) else { panic!("not a beacon") };
    let beacon = signed.verify(SignedBy::Online(trust), &Recipient::default()).unwrap();
    assert_eq!((sender.ip(), beacon.get().http_port), (PROVISIONER.into(), http_port));

    discover = pxe::edk2(MACHINE, MessageType::Discover);
    discover.xid += 1;
    discover
        .options
        .set(code::VENDOR_CLASS, b"HTTPClient:Arch:00016:UNDI:003001")
        .set(code::ARCHITECTURE, &[0, 16]);
    let mut offers = std::iter::repeat_with(|| pxe::offer(machine, &discover, PROVISIONER).unwrap());
    let offer = offers.find(|offer| offer.xid == discover.xid).unwrap();
    let mut curl = machine.command("curl");
    curl.args([
        "-sf",
        "--noproxy",
        "*",
        "--connect-timeout",
        "1",
        offer.options.text(code::BOOT_FILE).unwrap(),
    ]);
    wait("HTTP serves the boot image", || curl.output().unwrap().stdout == BOOT_IMAGE.as_bytes());
    wait("the API accepts", || {
        machine.call(move || TcpStream::connect_timeout(&sender, Duration::from_secs(1)).is_ok())
    });
}

#[test]
#[ignore = "needs namespaces, ethtool, nft, curl"]
fn a_machine_boots_through_the_second_port_and_also_after_a_vpn_takes_the_lan() {
    let lan = QuietLan::with(&["curl"]);
    let host = lan.provisioner();
    let machine = lan.add_host(11);
    set_rp_filter(host, "2");
    run_ip(
        host,
        "addr flush dev eth0; addr add 192.0.2.5/24 dev eth0; addr add 10.77.0.1/24 dev eth0 label eth0:1",
    );
    let (_, mac) = lan.add_second_provisioner_port().unwrap();
    // UEFI keeps the later of two ARP replies.
    run_ip(&machine, &format!("neigh replace {PROVISIONER} lladdr {mac} dev eth0"));
    let home = home_with_images();
    let service = home.serve(host);
    assert_boots(&machine, &service.trust(), 80);

    run_ip(
        host,
        &format!("{ADD_VPN}; route add default dev vpn0 table 53; rule add to 10.77.0.8/29 lookup 53"),
    );
    assert_boots(&machine, &service.trust(), 80);
    wait("operators on this host reach the API", || service.succeeds(&["image", "list"]));
}

#[test]
#[ignore = "needs namespaces, ethtool, nft, curl"]
fn port_80_stays_the_web_servers_even_if_muster_starts_first() {
    let lan = QuietLan::with(&["curl"]);
    let host = lan.provisioner();
    let machine = lan.add_host(11);
    let home = home_with_images();
    let listen = |port: u16| host.call(move || TcpListener::bind((PROVISIONER, port)).unwrap());
    let others = [listen(80), listen(7483)];
    home.serve(host).stop();
    drop(others);
    let service = home.serve(host);
    assert_boots(&machine, &service.trust(), 7484);
    let _web_server = listen(80);
    service.stop();

    std::fs::write(
        home.path("cluster.toml"),
        config("lab").replace("[provisioner]", "[provisioner]\nhttp_port = 80"),
    )
    .unwrap();
    let said = service.refused(&["serve"]);
    assert!(said.contains("port 80/tcp is in use") && said.contains("`http_port`"), "{said}");
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn the_first_file_fits_a_host_with_two_networks_a_vpn_and_a_web_server() {
    let lan = QuietLan::with(&[]);
    let host = lan.provisioner();
    run_ip(host, "addr flush dev eth0; addr add 192.0.2.5/24 dev eth0; addr add 10.77.0.1/24 dev eth0");
    run_ip(host, &format!("route add default via 10.77.0.2; {ADD_VPN}; route add default dev vpn0 table 52"));
    run_ip(host, "route add 10.0.0.0/8 dev vpn0 table 52");
    let _web_server = host.call(|| TcpListener::bind("127.0.0.1:80").unwrap());
    let home = Home::before_init("");
    std::fs::remove_file(home.path("cluster.toml")).unwrap();
    wait("eth0 has a carrier", || host.ip(&["link", "show", "eth0"]).unwrap().contains("state UP"));
    home.at(host).must(&["init", "--local-clock", "--new-cluster"]);
    let text = std::fs::read_to_string(home.path("cluster.toml")).unwrap();
    for line in
        ["http_port = 7483", "gateway = \"10.77.0.2\"", "dns = [\"10.77.0.2\"]", "cluster-cidr = \"172."]
    {
        assert!(text.contains(&format!("\n{line}")), "{line}: {text}");
    }
}

#[test]
#[ignore = "slow; needs namespaces, ethtool, nft, dnsmasq"]
fn up_prints_the_line_for_a_dhcp_server_on_this_host_and_doctor_checks_it() {
    let lan = QuietLan::with(&["dnsmasq", "ss"]);
    let host = lan.provisioner();
    let home = home_with_images();
    let start_dnsmasq = |line: &str| {
        let options = format!(
            "-k -C /dev/null --port=0 --no-ping --pid-file= --leasefile-ro --log-facility=- --user=root --dhcp-range=10.77.0.100,10.77.0.199 --{line}"
        );
        let dnsmasq = host.start("dnsmasq", &Vec::from_iter(options.split(' ')));
        wait("dnsmasq listens", || listens(host, 67));
        dnsmasq
    };
    let dnsmasq = start_dnsmasq("dhcp-authoritative");
    wait("eth0 has a carrier", || host.ip(&["link", "show", "eth0"]).unwrap().contains("state UP"));
    // Without its store, `up` ends after this step, and starts no service.
    std::fs::rename(home.state().store(), home.path("store")).unwrap();
    let said = home.on(host, &["up"]).stderr;
    std::fs::rename(home.path("store"), home.state().store()).unwrap();
    let line = said.lines().map(str::trim).find(|line| line.starts_with("dhcp-boot=")).expect(&said);
    drop(dnsmasq);

    let _dnsmasq = start_dnsmasq(line);
    let report = home.serve(host).must(&["doctor", "-o", "json"]);
    assert!(report.contains("10.77.0.1 answers network boot requests with `boot-x86_64.efi`"), "{report}");
}

#[test]
#[ignore = "needs root"]
fn sudo_leaves_new_directories_to_a_user_who_is_not_in_passwd() {
    let home = Home::before_init(&config("lab"));
    std::fs::create_dir(home.path("user")).unwrap();
    chown(home.path("user"), Some(54321), None).unwrap();
    let mut init = home.local.muster(&["init"]);
    init.envs([("SUDO_USER", "from-ldap"), ("SUDO_UID", "54321"), ("SUDO_GID", "54321")]);
    must(init.env("XDG_STATE_HOME", home.path("user/.local/state")));
    assert_eq!(home.path("user/.local").metadata().unwrap().uid(), 54321);
}

#[test]
#[ignore = "needs namespaces, ethtool, nft, curl"]
fn another_network_of_this_host_gets_no_file_even_with_an_address_of_the_lan() {
    let lan = QuietLan::with(&["curl"]);
    let host = lan.provisioner();
    let outside = lan.switch().host("outside").unwrap();
    set_rp_filter(host, "0");
    run_ip(host, &format!("link add wan0 type veth peer eth0 netns {}", outside.name()));
    run_ip(host, "link set wan0 up; addr add 192.0.2.1/24 dev wan0");
    run_ip(&outside, "link set eth0 up; addr add 192.0.2.9/24 dev eth0; addr add 10.77.0.99/32 dev eth0");
    run_ip(&outside, "route add default via 192.0.2.1");
    let published = Published::default();
    lan.folder.publish(&published, "a.efi", 100);
    let _servers = Servers::start(host, BootTable::default(), &published);
    let machine = lan.add_host(11);
    for url in ["http://10.77.0.1/boot/a.efi", "tftp://10.77.0.1/a.efi"] {
        let download = |client: &Netns, source, seconds| {
            let curl = [seconds, "curl", "-sfN", "--noproxy", "*", "--interface", source, url];
            client.command("timeout").args(curl).output().unwrap().stdout.len()
        };
        assert_eq!(download(&machine, "10.77.0.11", "60"), 100, "{url}");
        assert_eq!(
            ["192.0.2.9", "10.77.0.99"].map(|source| download(&outside, source, "0.5")),
            [0, 0],
            "{url}"
        );
    }
}
