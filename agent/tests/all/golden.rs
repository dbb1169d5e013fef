//! What an agent keeps on its node's disk is read by every later one (docs/formats.md).

#[path = "../../../protocol/tests/support/golden.rs"]
mod formats;
#[path = "../../../protocol/tests/samples/mod.rs"]
mod samples;

use formats::growing;
use muster_agent::node::k3s::gate::record::GateState;
use muster_agent::node::kata::unpack::{self, Contents, Unpacked};
use muster_agent::node::report::health::restarts::Boots;
use muster_agent::settings_trial::{Outage, SettingsTrial, SettingsTrials};
use muster_agent::state::Numbers;
use muster_agent::update::trial_log::TrialLog;
use muster_protocol::etcd::GateRecord;
use muster_protocol::ids::{Digest, InstanceId};
use muster_protocol::signed::Accepted;
use muster_protocol::staged::StagedSettings;
use muster_protocol::system::{SystemId, TrialFailure};
use samples::{identity, number, server_report};

#[test]
fn what_a_node_keeps_is_read_with_and_without_new_fields() {
    let accepted = |n| Some(Accepted { number: number(n), digest: Digest([1; 32]) });
    let seen = Numbers {
        delegation: 3,
        manifest: accepted(11),
        roster: accepted(10),
        grant: accepted(13),
        command: accepted(14),
        order: accepted(12),
        moved_to: None,
    };
    growing("0.1.0/seen", 1, &seen);
    let moved_to = Some(samples::node_key().public().fingerprint());
    growing("0.4.0/seen-moved", 1, &Numbers { moved_to, ..seen });
    let boots = Boots { running: Some("6f1c1b0e".into()), unclean: vec![1_795_505_271] };
    growing("0.1.0/boots", 1, &boots);
    let system = SystemId { image: Digest([2; 32]), uki: Digest([3; 32]) };
    let failure = TrialFailure { why: "not ready after 600 s".into(), interrupted: false };
    let trial = TrialLog { boot: Some(InstanceId([4; 8])), system, failure, is_repeated_interruption: false };
    growing("0.1.0/trial", 1, &trial);
    growing("0.3.0/trial-repeated", 1, &TrialLog { is_repeated_interruption: true, ..trial });
    let records = [
        GateRecord::Fresh,
        GateRecord::Initialising { nonce: [1; 16] },
        GateRecord::Joining { fence: number(13) },
        server_report().record,
    ];
    let gate = records.map(|record| {
        let peers = vec![[10, 77, 0, 11].into()];
        GateState { fence: number(13), record, expected: Some(identity()), peers, started: true }
    });
    growing("0.1.0/gate", 1, &gate);
    let file = |path: &str, what| Unpacked { path: path.into(), what };
    let files = vec![
        file("bin/kata-runtime", unpack::UnpackedKind::File { mode: 0o755, digest: Digest([2; 32]) }),
        file("bin/kata", unpack::UnpackedKind::Symlink { target: "kata-runtime".into() }),
    ];
    growing("0.1.0/kata-contents", 1, &Contents { archive: Digest([8; 32]), files });
}

#[test]
fn the_trials_of_settings_are_read() {
    let proven = StagedSettings::of(&samples::manifest());
    let wanted = StagedSettings { sysctls: [("vm.swappiness".into(), "1".into())].into(), ..proven.clone() };
    let trial = SettingsTrial {
        manifest: number(11),
        boot: InstanceId([4; 8]),
        names: "the sysctl vm.swappiness".into(),
        was_working: true,
        was_connected: true,
        failure: Some("it crashed".into()),
        outage: None,
        outages: 0,
        follows_unproven: false,
        was_sick: false,
    };
    let trials =
        SettingsTrials { proven, wanted, trials: [Some(trial.clone()), None, None], unfinished_starts: 1 };
    growing("0.3.0/settings-trials", 1, &trials);
    let after = |outage| Some(SettingsTrial { outage: Some(outage), outages: 1, ..trial.clone() });
    let trials =
        SettingsTrials { trials: [after(Outage::Confirmed), None, after(Outage::Possible)], ..trials };
    growing("0.4.0/settings-trials-outage", 1, &trials);
    growing("0.5.0/settings-trial-sick", 1, &SettingsTrial { was_sick: true, ..trial.clone() });
    growing("0.4.0/settings-trial-amended", 1, &SettingsTrial { follows_unproven: true, ..trial });
}

#[test]
fn the_trials_boots_and_kata_files_that_de19932f_recorded_are_read() {
    fn load<T: muster_protocol::wire::Wire>(file: &str) -> T {
        let node = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/samples/de19932f/nodes/mini-pc-1");
        muster_protocol::wire::decode(&std::fs::read(format!("{node}/var/lib/muster/{file}")).unwrap())
            .unwrap()
    }
    assert!(load::<SettingsTrials>("settings-trials").proven.fast_failover);
    assert_eq!(load::<Boots>("boots").unclean, [1_798_514_684]);
    assert_eq!(load::<Contents>("kata/4.1.0/.muster-contents").files.len(), 3);
}

#[test]
fn the_trial_that_failed_under_5f63e8dc_is_still_failed() {
    let saved =
        include_bytes!("../../../tests/samples/5f63e8dc/nodes/mini-pc-4/var/lib/muster/settings-trials");
    let trials: SettingsTrials = muster_protocol::wire::decode(saved).unwrap();
    let failures = Vec::from_iter(trials.trials.into_iter().flatten().filter_map(|trial| trial.failure));
    assert!(matches!(&failures[..], [failure] if failure.contains("kubelet-arg")), "{failures:?}");
}
