use super::*;
use alloc::format;

/// Settings in which every value depends on `n`. Each map and list also has an entry that the others lack.
fn numbered(n: u8) -> StagedSettings {
    let text = n.to_string();
    let address = Ipv4Addr::new(10, 0, 0, n);
    let map = BTreeMap::from([("both".into(), text.clone()), (text.clone(), text.clone())]);
    let options = vec![(text.clone(), vec![]), ("kubelet-arg".into(), vec![text.clone()])];
    StagedSettings {
        sysctls: map.clone(),
        modules: vec![text.clone(), "both".into()],
        dns: vec![address],
        shared_options: options.clone(),
        dependent_options: options,
        files: map.clone(),
        registration: Registration::Vip(address),
        fast_failover: n == 1,
        address: format!("{address}/24").parse().ok(),
        gateway: Some(address),
        macs: vec![Mac([n; 6])],
        network_files: map,
        image_pulls: ImagePulls { proxy: Some(text.clone()), no_proxy: vec![text.clone()], ca: Some(text) },
    }
}

#[test]
fn each_setting_is_copied_with_the_group_that_reports_it() {
    let target = numbered(2);
    let mut settings = numbered(1);
    for (group, entries) in SettingsGroup::ALL.into_iter().zip([9, 11, 3]) {
        assert_eq!(settings.changes(&target, group, Role::Server).len(), entries, "{group:?}");
        settings.copy_group(group, &target);
        assert!(settings.changes(&target, group, Role::Server).is_empty(), "{group:?}");
    }
    assert_eq!(settings, target);
}

#[test]
fn undoing_a_change_keeps_later_edits_and_the_address() {
    let edit = |mut settings: StagedSettings| {
        settings.sysctls.insert("both".into(), "corrected".into());
        settings.modules.push("later".into());
        settings
    };
    let mut settings = edit(numbered(2));
    settings.undo_change(&numbered(1), &numbered(2));
    let mut expected = edit(numbered(1));
    expected.copy_group(SettingsGroup::Address, &numbered(2));
    assert_eq!(settings, expected);
}

#[test]
fn a_change_is_found_only_whole_and_for_a_role_that_it_concerns() {
    let before = numbered(1);
    let mut after = before.clone();
    after.gateway = None;
    assert!(!after.has_change(&before, &after, Role::Server));
    after.shared_options.push(("kube-apiserver-arg".into(), vec!["v=2".into()]));
    assert!(!after.has_change(&before, &after, Role::Worker));
    after.sysctls.remove("both");

    let mut settings = after.clone();
    settings.modules.push("unrelated".into());
    assert!(settings.has_change(&before, &after, Role::Server));
    settings.shared_options.pop();
    assert!(!settings.has_change(&before, &after, Role::Server));
    assert!(settings.has_change(&before, &after, Role::Worker));
}
