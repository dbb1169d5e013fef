//! Tests `muster doctor` on a LAN with a real DHCP server: it names each problem, and takes
//! no address from anybody.

use crate::support::home::{Home, config};
use crate::support::lan::{HostExt, QuietLan};
use netns::Netns;
use serde_json::Value;

/// Returns the exit code, and the result and the text of each check.
fn doctor(home: &Home, host: &Netns) -> (i32, impl Fn(&str) -> (String, String)) {
    let output = home.on(host, &["doctor", "-o", "json"]);
    let report: Value = serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{}", output.stderr));
    let of = move |check: &str| {
        let checks = report["checks"].as_array().unwrap();
        let found =
            checks.iter().find(|finding| finding["check"] == check).unwrap_or_else(|| panic!("{report}"));
        let word = |key: &str| found[key].as_str().unwrap().to_string();
        (word("result"), word("what"))
    };
    (output.code.unwrap(), of)
}

#[test]
#[ignore = "needs namespaces, ethtool, nft, dnsmasq"]
fn a_lan_that_is_ready_has_no_problem_with_and_without_the_service() {
    let lan = QuietLan::with(&["dnsmasq", "ss"]);
    let ours = lan.provisioner();
    lan.start_dhcp(&[]).unwrap();
    let home = Home::new(&config("lab"));
    home.register_images(b"boot");
    let (code, of) = doctor(&home, ours);
    for check in ["interface", "ports", "clock", "firewall", "dhcp", "boot-servers", "addresses", "images"] {
        assert_eq!(of(check).0, "ok", "{check}: {}", of(check).1);
    }
    assert_eq!(of("backup"), ("ok".into(), "none yet".into()), "the service makes it");
    assert_eq!((code, of("keys").0), (0, "warning".into()), "the keys are still here");
    assert_eq!(of("ports").1, "all ports are free");
    assert_eq!(of("dhcp").1, "10.77.0.2 hands out addresses");

    let _service = home.serve(ours);
    let (code, of) = doctor(&home, ours);
    assert_eq!((code, of("ports").1), (0, "all ports are held by `muster serve`".into()));
    assert_eq!(
        (of("boot-servers").0, of("images").0),
        ("ok".into(), "ok".into()),
        "the service stays silent"
    );
    assert_eq!(of("backup"), ("ok".into(), "less than an hour old".into()));
    assert_eq!(lan.leases(), "", "no address was taken");
}

#[test]
#[ignore = "needs namespaces, ethtool, nft, dnsmasq"]
fn each_fault_of_a_lan_is_named() {
    let lan = QuietLan::with(&["dnsmasq", "ss"]);
    let ours = lan.provisioner();
    // The DHCP range contains the address of machine `one`, and the router answers network boots, too.
    let options = ["dhcp-range=10.77.0.10,10.77.0.99,1h", "dhcp-boot=pxelinux.0"];
    lan.start_dhcp(&options.map(String::from)).unwrap();
    let home = Home::new(&config("lab"));
    let _tftpd = ours.call(|| std::net::UdpSocket::bind("0.0.0.0:69").unwrap());

    let (code, of) = doctor(&home, ours);
    assert_eq!(code, 1);
    for (check, words) in [
        ("ports", format!("port 69/udp is in use by `{}", comm())),
        ("dhcp", "10.77.0.2 hands out 10.77.0.11, which is the static address of `one`".into()),
        ("boot-servers", "10.77.0.2 answers network boot requests with `pxelinux.0`".into()),
        ("images", "the boot image for x86_64 is not registered, needed by one".into()),
    ] {
        let (result, what) = of(check);
        assert!(result == "problem" && what.contains(&words), "{check}: {result}: {what}");
    }
}

/// The kernel's name for this process.
fn comm() -> String {
    std::fs::read_to_string("/proc/self/comm").unwrap().trim().to_string()
}

#[test]
#[ignore = "needs namespaces, ethtool, nft, dnsmasq"]
fn a_second_boot_server_and_a_taken_address_are_found_without_any_dhcp_server() {
    let lan = QuietLan::with(&["dnsmasq", "ss"]);
    let ours = lan.provisioner();
    let printer = lan.add_host(11);
    let proxy = ["dhcp-range=10.77.0.0,proxy", "pxe-service=X86-64_EFI,other,other.efi"];
    lan.start_dhcp(&proxy.map(String::from)).unwrap();
    let home = Home::new(&config("lab"));
    let (code, of) = doctor(&home, ours);
    assert_eq!((code, of("dhcp").0), (1, "problem".into()));
    let (result, what) = of("boot-servers");
    assert!(result == "problem" && what.starts_with("10.77.0.2 answers network boot requests"), "{what}");
    let (result, what) = of("addresses");
    assert!(result == "problem" && what.contains(&printer.mac().to_string()), "{what}");
}
