//! Decides what the agent must undo when the files change. Pure.
//!
//! On a reload, systemd-networkd removes addresses and routes. It keeps interfaces and MTUs, and ignores most edits of
//! a `.netdev` file whose interface exists (networkctl(1)).

use muster_protocol::networkd::{Assignment, Assignments, NetworkFiles, netdev_name};

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct UndoPlan {
    pub(super) deleted_interfaces: Vec<String>,
    /// Many NICs drop their link for a new MTU, so other edits leave it alone.
    pub(super) restores_mtus: bool,
    /// udev cannot undo what a `.link` file has set.
    pub(super) needs_reboot: bool,
}

pub(super) fn plan_undo(old: &NetworkFiles, new: &NetworkFiles) -> UndoPlan {
    let mut plan = UndoPlan::default();
    for (name, text) in old {
        let before = parse_or_empty(Some(text));
        let after = parse_or_empty(new.get(name));
        if name.ends_with(".netdev") && before != after {
            plan.deleted_interfaces.extend(netdev_name(text));
        }
        let mut removed = before.iter().filter(|assignment| !after.contains(assignment));
        plan.needs_reboot |= name.ends_with(".link") && removed.clone().next().is_some();
        plan.restores_mtus |= before.iter().any(|it| it.key == "MTUBytes")
            && removed.any(|it| it.key == "MTUBytes" || it.section == "Match");
    }
    plan
}

fn parse_or_empty(text: Option<&String>) -> Vec<Assignment> {
    text.and_then(|text| Assignments::parse(text).ok()).unwrap_or_default().0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(name: &str, old: &str, new: Option<&str>) -> UndoPlan {
        plan_undo(
            &[(name.into(), old.into())].into(),
            &new.map(|new| (name.into(), new.into())).into_iter().collect(),
        )
    }

    #[test]
    fn an_interface_is_deleted_for_an_edit_but_not_for_a_comment() {
        let vlan = "[NetDev]\nName=storage\nKind=vlan\n[VLAN]\nId=20";
        assert_eq!(plan("a.netdev", vlan, None).deleted_interfaces, ["storage"]);
        assert_eq!(plan("a.netdev", vlan, Some(&vlan.replace("20", "30"))).deleted_interfaces, ["storage"]);
        assert_eq!(plan("a.netdev", vlan, Some(&format!("# NAS\n{vlan}"))), UndoPlan::default());
    }

    #[test]
    fn mtus_are_restored_only_if_one_is_withdrawn() {
        let jumbo = "[Match]\nName=eth1\n[Link]\nMTUBytes=9000";
        assert!(plan("a.network", jumbo, None).restores_mtus);
        assert!(plan("a.network", jumbo, Some(&jumbo.replace("eth1", "eth2"))).restores_mtus);
        assert_eq!(
            plan("a.network", jumbo, Some(&format!("{jumbo}\n[Network]\nVLAN=a"))),
            UndoPlan::default()
        );
        assert!(plan("1.link", jumbo, None).needs_reboot);
    }
}
