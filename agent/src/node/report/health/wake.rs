//! Asks the NIC about Wake-on-LAN, with ethtool. Drivers forget the setting at each boot.

use crate::detect::{nics, text};
use crate::program::Program;
use crate::state::Root;
use muster_protocol::health::WakeOnLan;
use muster_protocol::ids::Mac;
use muster_protocol::inventory::Nic;
use std::time::Duration;

const ETHTOOL: &str = "/usr/sbin/ethtool";
const ETHTOOL_TIMEOUT: Duration = Duration::from_secs(10);

/// The NICs that could get the magic packet of a machine whose address is on `port`. It is sent to the `declared` MACs.
pub(super) fn cards(root: &Root, port: &str, declared: &[Mac]) -> Vec<String> {
    let (lowest, mut cards) = (nics::lowest(root.as_path(), port), nics::read(root.as_path()));
    // A NIC in a bond has the bond's MAC beside its own.
    let in_use =
        |nic: &Nic| text::attribute(root.path(&format!("/sys/class/net/{}/address", nic.name)))?.parse().ok();
    let is_declared = |nic: &Nic| declared.iter().any(|mac| nic.mac == *mac || in_use(nic) == Some(*mac));
    let is_below = |nic: &Nic| lowest.contains(&nic.name);
    // Open vSwitch and tunnels do not tell what they lie on.
    if !cards.iter().any(|nic| is_below(nic) || is_declared(nic)) {
        return lowest.into_iter().collect();
    }
    let preferences: [&dyn Fn(&Nic) -> bool; 3] = [&is_below, &is_declared, &|nic| nic.carrier];
    for is_better in preferences {
        if cards.iter().any(is_better) {
            cards.retain(is_better);
        }
    }
    cards.into_iter().map(|nic| nic.name).collect()
}

/// The best answer of these NICs. `None` if it is on in none, and one cannot be asked.
pub(super) async fn look(root: &Root, cards: &[String], switch_on: bool) -> Option<WakeOnLan> {
    let mut answers = Vec::new();
    for card in cards {
        answers.push(look_at(root, card, switch_on).await);
    }
    let best = answers.iter().flatten().copied().max_by_key(|card| (card.is_on, card.is_supported));
    best.filter(|best| best.is_on || !answers.contains(&None))
}

/// With `switch_on`, it is switched on where it is off. `None` if the card cannot be asked.
async fn look_at(root: &Root, port: &str, switch_on: bool) -> Option<WakeOnLan> {
    let found = understand(&ethtool(root, &[port]).await?);
    if !switch_on || found.is_on || !found.is_supported {
        return Some(found);
    }
    // The next question shows whether it has worked.
    let _said = ethtool(root, &["-s", port, "wol", "g"]).await;
    Some(understand(&ethtool(root, &[port]).await?))
}

async fn ethtool(root: &Root, arguments: &[&str]) -> Option<String> {
    let done = Program::new(root.path(ETHTOOL), ETHTOOL_TIMEOUT).args(arguments).run().await.ok()?;
    done.status.success().then(|| String::from_utf8_lossy(&done.stdout).into_owned())
}

/// `g` stands for the magic packet.
fn understand(text: &str) -> WakeOnLan {
    let has =
        |key| text.lines().any(|line| line.trim().strip_prefix(key).is_some_and(|ways| ways.contains('g')));
    WakeOnLan { is_supported: has("Supports Wake-on:"), is_on: has("Wake-on:") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{scratch, write_program};

    #[tokio::test]
    async fn the_nics_below_bridges_bonds_and_vlans_are_asked() {
        let root = scratch();
        let put = |path: String, text: &str| {
            root.write(&format!("/sys/class/net/{path}"), text.as_bytes(), 0o644).unwrap()
        };
        for (n, carrier) in ["1", "1", "0", "1"].into_iter().enumerate() {
            let mac = format!("02:00:00:00:00:0{n}");
            for (file, text) in
                [("type", "1"), ("device/vendor", "1"), ("address", &mac), ("carrier", carrier)]
            {
                put(format!("eth{n}/{file}"), text);
            }
        }
        let stack = "br0>bond0.7 br0>tap0 bond0.7>bond0 bond0>eth0 bond0>eth1 bond0>eth2 br0.9>br0 a>b b>a";
        stack.split(' ').for_each(|link| put(link.replace('>', "/lower_"), ""));
        let script = "#!/bin/sh\ncase $1 in eth1) echo 'Wake-on: g';; eth3) exit 1;; esac\n";
        write_program(&root, ETHTOOL, script.as_bytes());
        for (port, declared, asked, is_on) in [
            ("br0.9", &[][..], "eth0 eth1", Some(true)),
            ("br0", &[0, 3], "eth0", Some(false)),
            ("eth1:1", &[], "eth1", Some(true)),
            ("ovs0", &[0, 3], "eth0 eth3", None),
            ("veth0", &[], "veth0", Some(false)),
            ("a", &[], "", None),
        ] {
            let declared: Vec<Mac> = declared.iter().map(|n| Mac([2, 0, 0, 0, 0, *n])).collect();
            let cards = cards(&root, port, &declared);
            let found = look(&root, &cards, false).await.map(|card| card.is_on);
            assert_eq!((&*cards.join(" "), found), (asked, is_on), "{port}");
        }
    }

    #[tokio::test]
    async fn it_is_switched_on_only_where_that_is_allowed_and_possible() {
        for (supports, switch_on, is_on) in
            [("pumbg", true, true), ("pumbg", false, false), ("d", true, false)]
        {
            let root = scratch();
            assert_eq!(look_at(&root, "eth0", true).await, None, "there is no ethtool");
            let script = format!(
                "#!/bin/sh\n[ \"$*\" != '-s eth0 wol g' ] || echo g >\"$0.set\"\n\
                 printf 'Settings for eth0:\\n\\tSupports Wake-on: {supports}\\n\\tWake-on: %s\\n' $(cat \"$0.set\" || echo d)\n"
            );
            write_program(&root, ETHTOOL, script.as_bytes());
            let is_supported = supports != "d";
            assert_eq!(look_at(&root, "eth0", switch_on).await, Some(WakeOnLan { is_supported, is_on }));
        }
        assert_eq!(understand("Settings for eth0:\n\tLink detected: yes\n"), WakeOnLan::default());
    }
}
