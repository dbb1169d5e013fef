use crate::config::parse;

const SOUND: &str = include_str!("../../../tests/fixtures/config/sound.toml");
const DROP_IN: &str = "10-muster.network.d/a.conf";

/// Returns the text that nodes get. `BOOT` stands for the MAC address of a boot port.
fn read(name: &str, text: &str) -> Result<String, String> {
    let mac = parse("t", SOUND).unwrap().machines[0].macs[0].to_string().replace(':', "-");
    let text = serde_json::Value::from(text.replace("BOOT", &mac));
    let config = parse("t", &format!("{SOUND}\n[node.network_files]\n'{name}' = {text}\n"));
    config.map(|config| config.node.network_files[name].clone()).map_err(|faults| faults.to_string())
}

#[test]
fn ordinary_files_pass_unchanged_except_for_line_endings() {
    for (name, text) in [
        (DROP_IN, "# Jumbo frames\n  [Link]\n  MTUBytes = 9000\n\n[Network]\nVLAN=storage\n"),
        ("10-a.netdev", "[NetDev]\nName=eth0.20\nKind=vlan\n[VLAN]\nId=20"),
        ("20-a.netdev", "[NetDev]\nName=gre1\nKind=gre\n[Tunnel]\nKey=7"),
        (
            "20-a.netdev",
            "[NetDev]\nName=wg0\nKind=wireguard\n[WireGuard]\nPrivateKeyFile=/var/lib/k\nPublicKey=a=",
        ),
        ("20-a.network", "[Match]\nName=eth1 \\\n; and\n eth2\n[Network]\nBond=bond0"),
        ("20-a.network", "[Match]\nType=ether\nKind=!*"),
        ("20-a.network", "[Match]\nMACAddress=BOOT\nKind=vlan"),
        ("20-a.link", "[Match]\nDriver=e1000e\n[Link]\nTCPSegmentationOffload=no"),
        ("20-a.link", "[Match]\nPermanentMACAddress=02:aa:00:00:00:09\n[Link]\nName=san"),
    ] {
        assert_eq!(read(name, &text.replace('\n', "\r\n")).unwrap(), read(name, text).unwrap());
    }
}

#[test]
fn mistakes_are_refused_without_showing_a_secret() {
    for (name, text, expected) in [
        ("../a.network", "", "must be NAME.network"),
        ("10-muster.network.d/../a.conf", "", "must be NAME.network"),
        ("20-a.yaml", "", "must be NAME.network"),
        ("10-muster.network", "", "must sort after"),
        ("10-eth1.network", "", "must sort after"),
        ("nic.link", "", "must sort before"),
        (DROP_IN, "MTUBytes=9000", "line 1 is neither"),
        (DROP_IN, "\u{feff}[Link]\nMTUBytes=9000", "U+FEFF"),
        (DROP_IN, &"#".repeat(20_000), "16 KiB"),
        (DROP_IN, "[Link]\nMTUBytes=900", "too small"),
        (DROP_IN, "[Network]\n#\rBond = bond0", "`Bond` would take the boot port"),
        (DROP_IN, "[Match]\nName=vlan5", "would take the boot port"),
        ("20-a.netdev", "[WireGuard]\nPrivateKey = hunter2", "`PrivateKey` is a secret"),
        ("20-a.netdev", "[WireGuardPeer]\n#presharedkey=hunter2", "`PresharedKey` is a secret"),
        ("20-a.netdev", "[MACsecTransmitAssociation]\nKey=hunter2", "`KeyFile`"),
        ("20-a.netdev", "[NetDev]\nName=a", "needs `Name` and `Kind`"),
        ("20-a.netdev", "[NetDev]\nName=cni0\nKind=bridge", "k3s uses the name"),
        ("20-a.netdev", "[NetDev]\nName=storage-network-20\nKind=vlan", "at most 15"),
        ("20-a.network", "[Network]\nDHCP=yes", "pods' interfaces"),
        ("20-a.network", "[Match]\nName=*\nType=ether", "pods' interfaces"),
        ("20-a.network", "[Match]\nName=v*", "pods' interfaces"),
        ("20-a.network", "[Match]\nMACAddress=BOOT\n[Network]\nBond=bond0", "declares as a boot port"),
        ("20-a.link", "[Match]\nDriver=igc\n[Link]\nName=lan", "`Name` could change"),
    ] {
        let message = read(name, text).unwrap_err();
        assert!(message.contains(expected) && !message.contains("hunter2"), "{expected}: {message}");
    }
}
