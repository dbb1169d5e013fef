use super::*;
use alloc::format;

/// Settings in which every value depends on `n`. Each map and list also has an entry that the others lack.
fn numbered(n: u8) -> StagedSettings {
    let text = n.to_string();
    let address = Ipv4Addr::new(10, 0, 0, n);
    let map = BTreeMap::from([("both".into(), text.clone()), (text.clone(), text.clone())]);
    let options = vec![(text.clone(), vec!["true".into()]), ("kubelet-arg".into(), vec![text.clone()])];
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
fn withholding_a_change_keeps_later_edits_and_the_address() {
    let edit = |mut settings: StagedSettings| {
        settings.sysctls.insert("both".into(), "corrected".into());
        settings.modules.push("later".into());
        settings
    };
    let mut next = edit(numbered(2));
    let change = SettingsChange { before: &numbered(1), after: &numbered(2), role: Role::Server };
    assert!(change.find_in(&next, Some(change.after)).is_empty(), "a node that has the values keeps them");
    change.withhold(&mut next, Some(change.before));
    let mut expected = edit(numbered(1));
    expected.copy_group(SettingsGroup::Address, change.after);
    assert_eq!(next, expected);
}

#[test]
fn a_failed_argument_is_found_among_others_and_a_corrected_one_is_not() {
    let with = |arguments: &[&str]| StagedSettings {
        dependent_options: vec![("kubelet-arg".into(), texts(arguments))],
        ..numbered(1)
    };
    let change = SettingsChange { before: &with(&["v=1"]), after: &with(&["v=2"]), role: Role::Worker };
    for running in [None, Some(&with(&["own=1", "v=1"]))] {
        assert_eq!(change.find_in(&with(&["own=1", "v=2"]), running), ["the k3s option kubelet-arg"]);
        assert!(change.find_in(&with(&["own=1", "v=3"]), running).is_empty());
    }
}

#[test]
fn a_new_install_gets_no_file_that_was_removed_from_another_machine() {
    let after = StagedSettings { network_files: NetworkFiles::new(), ..numbered(1) };
    let change = SettingsChange { before: &numbered(1), after: &after, role: Role::Worker };
    assert_eq!([None, Some(change.before)].map(|running| change.find_in(&after, running).len()), [0, 2]);
}
