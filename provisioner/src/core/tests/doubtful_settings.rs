//! Tests what `muster apply` says about settings that are well-formed, but fail in the program behind them.

use super::cluster::Servers;
use super::sim::{TOML, World};

/// Plans each file. An expectation is empty, or `warned: WORDS`, or `refused: WORDS`.
fn assert_plans<'a>(mut world: World, cases: impl IntoIterator<Item = (String, &'a str)>) {
    let mut wrong = Vec::new();
    for (text, expected) in cases {
        let (verdict, said) = match world.apply(&text, true) {
            Ok(plan) if plan.warnings.is_empty() => ("", String::new()),
            Ok(plan) => ("warned", plan.warnings.join("\n")),
            Err(refusal) => ("refused", refusal.to_string()),
        };
        let (wanted, words) = expected.split_once(": ").unwrap_or_default();
        if verdict != wanted || !said.contains(words) {
            wrong.push(format!("expected `{expected}`, got `{verdict}: {said:.300}`"));
        }
        assert!(crate::config::parse("t", &text).is_ok(), "it must stay valid where it was applied: {said}");
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Each `;` begins a new line of a file.
fn with_files(table: &str, files: &[(&str, &str)]) -> String {
    let entries = files.iter().map(|(name, text)| format!("'{name}' = \"{}\"\n", text.replace(';', "\\n")));
    format!("{TOML}\n[{table}.network_files]\n{}", entries.collect::<String>())
}

#[test]
fn network_files_are_checked_against_the_rest_of_the_cluster() {
    let cases = [
        ("machine", "Address=10.20.0.11/24", ""),
        ("node", "Address=10.20.0.11/24", "warned: `s1` and `s2` both get 10.20.0.11"),
        ("node", "[Address];Address=fd00::1/64", "warned: both get fd00::1"),
        ("node", "Address=0.0.0.0/24", ""),
        ("machine", "Address=10.42.0.11/24", "refused: k3s uses 10.42.0.0/16"),
        ("machine", "Address=10.43.9.1/24", "refused: k3s uses 10.43.0.0/16"),
        ("machine", "Address=10.77.0.12/24", "refused: is the address of `s2`"),
        ("machine", "Address=10.20.0.0/24", "refused: network or broadcast"),
        ("machine", "Address=10.20.0.0/31", ""),
        ("machine", "Gateway=10.20.0.1", "warned: default route"),
        ("machine", "DHCP=yes", "warned: default route"),
        ("machine", "DHCP=ipv4;[DHCPv4];UseGateway=no", ""),
        ("machine", "[Route];Gateway=10.20.0.1;Metric=2000", ""),
        ("machine", "[Route];Destination=10.9.0.0/16;Gateway=10.20.0.1", ""),
        ("machine", "[Route];Destination=10.9.0.0/16;[Route];Gateway=10.20.0.1", "warned: default route"),
        ("node", "DNS=10.77.0.53", "warned: `dns` in [network]"),
        ("node", "NTP=10.77.0.53", "warned: `ntp` in [network]"),
        ("node", "VLAN=storage", "warned: no .netdev file creates `storage`"),
    ];
    let file =
        |table, keys| with_files(table, &[("20-a.network", &format!("[Match];Name=eth1;[Network];{keys}"))]);
    assert_plans(World::ready(), cases.map(|(table, keys, expected)| (file(table, keys), expected)));
}

#[test]
fn an_interface_must_have_a_name_that_the_node_can_have() {
    let bond = ("20-a.netdev", "[NetDev];Name=san;Kind=bond");
    let renamed = ("20-a.link", "[Match];PermanentMACAddress=02:aa:00:00:00:09;[Link];Name=san");
    let flannel = "[k3s.extra]\nflannel-iface = 'san'";
    let one = |name, text| with_files("node", &[(name, text)]);
    let cases = [
        (with_files("node", &[bond, ("20-a.network", "[Match];Name=san")]) + flannel, ""),
        (with_files("node", &[renamed]) + flannel, ""),
        (with_files("machine", &[bond]) + flannel, "refused: never `san`"),
        (one("20-a.network", "[Match];Name=enp2s0"), "warned: never `enp2s0`"),
        (one("20-a.network", "[Match];Name=en*"), "warned: never `en*`"),
        (one("20-a.network", "[Match];Name=en* eth[12]"), ""),
        (one("20-a.link", "[Match];OriginalName=eno1"), "warned: never `eno1`"),
        (one("20-a.link", "[Match];Name=eth0;Type=ether"), "refused: write `OriginalName`"),
        (one("20-a.network", "[Match];OriginalName=eth1;Type=ether"), "refused: write `Name`"),
    ];
    assert_plans(World::ready(), cases);
}

#[test]
fn names_and_addresses_that_lead_nowhere_are_named() {
    let many: Vec<String> = (0..8192).map(|n| format!("10.1.{}.{}", n >> 8, n & 255)).collect();
    let cases = [
        ("[k3s.extra]\ndisable = ['traefik, servicelb', 'runtimes']", ""),
        ("[k3s.extra]\ndisable = ['service-lb']", "refused: did you mean `servicelb`"),
        ("[k3s.extra]\ndisable = 'traefik servicelb'", "refused: did you mean `servicelb`"),
        ("[k3s.extra]\ndisable = 'klipper-lb'", "refused: did you mean `servicelb`"),
        ("[k3s.extra]\n'disable+' = 'metrics_server'", "warned: did you mean `metrics-server`"),
        ("[k3s.extra]\ndisable = 'network-policy'", "warned: disable-network-policy = true"),
        ("[image_pulls]\nproxy = 'http://127.0.0.1:7890'", "refused: loopback"),
        ("[image_pulls]\nproxy = 'socks5://localhost'", "refused: loopback"),
        ("[image_pulls]\nproxy = 'http://0.0.0.0:3128'", "refused: unicast"),
        (&format!("[image_pulls]\nproxy = 'http://a'\nno_proxy = {many:?}"), "refused: exceeds 16 KiB"),
        ("[network]\ndhcp_pool = '10.77.0.100-10.77.0.199'", ""),
        ("[network]\ndhcp_pool = '192.168.1.100-192.168.1.199'", "warned: `dhcp_pool`"),
        ("[network]\ndhcp_pool = '10.77.0.100-10.77.1.199'", "warned: `dhcp_pool`"),
    ];
    assert_plans(World::ready(), cases.map(|(keys, expected)| (format!("{TOML}\n{keys}"), expected)));
}

#[test]
fn a_plan_says_what_running_nodes_will_not_get_or_try() {
    let cases = [
        (
            "[k3s.extra]\nkube-controller-manager-arg = 'node-cidr-mask-size=22'",
            "warned: existing nodes keep",
        ),
        ("[k3s.extra]\nkube-controller-manager-arg = 'node-cidr-mask-size=24'", ""),
        ("[kata.hypervisor.qemu]\ncpu_features = 'pmu=of'", "warned: muster verify"),
    ];
    assert_plans(Servers::new().world, cases.map(|(keys, expected)| (format!("{TOML}\n{keys}"), expected)));
}

#[test]
fn a_harmful_or_useless_kata_setting_is_accepted_with_a_warning_and_reaches_no_node() {
    for (lines, written) in [
        ("hypervisor.qemu.enable_virtio_mem = true", 0),
        ("hypervisor.qemu.default_maxmemory = 2048", 0),
        ("hypervisor.qemu.enable_hugepages = true", 0),
        ("hypervisor.qemu.rx_rate_limiter_max_rate = 1", 0),
        ("hypervisor.qemu.tx_rate_limiter_max_rate = 1", 0),
        ("agent.kata.dial_timeout_ms = 45000", 0),
        ("agent.kata.reconnect_timeout_ms = 5", 0),
        ("agent.kata.dial_timeout_ms = 9000\nagent.kata.reconnect_timeout_ms = 90000", 2),
        ("hypervisor.qemu.enable_virtio_mem = false\nhypervisor.qemu.default_maxmemory = 0", 2),
    ] {
        let mut world = World::ready();
        let plan = world.apply(&TOML.replace("[kata]", &format!("[kata]\n{lines}")), false).unwrap();
        assert_eq!(world.core.cx.config.kata.as_ref().unwrap().settings.len(), written, "{lines}");
        assert_eq!(plan.warnings.concat().contains("no node gets"), written == 0, "{lines}");
    }
}
