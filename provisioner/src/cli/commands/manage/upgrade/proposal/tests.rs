use super::UpdateState::{Available, Unknown, UpToDate};
use super::*;
use muster_protocol::ids::Digest;

fn deployed(version: &str, is_behind: bool) -> Deployed {
    Deployed { declared: version.into(), is_behind, ..Deployed::default() }
}

#[test]
fn k3s_takes_patches_and_on_request_one_minor_version() {
    let releases =
        "v1.36.9+k3s1 v1.36.10+k3s2 v1.36.11-rc1+k3s1 v1.36.12+k3s1/../x v1.37.1+k3s1 v1.38.0+k3s1";
    let releases = Ok(releases.split(' ').map(String::from).collect());
    for (declared, flags, state, target) in [
        ("v1.36.9+k3s1", "", Available, Some("v1.36.10+k3s2")),
        ("v1.36.10+k3s1", "", Available, Some("v1.36.10+k3s2")),
        ("v1.36.10+k3s2", "", UpToDate, None),
        ("v1.36.20+k3s1", "", UpToDate, None),
        ("v1.36.9+k3s1", "minor", Available, Some("v1.37.1+k3s1")),
        ("v1.36.1+k3s1", "minor", Available, Some("v1.36.10+k3s2")),
        ("v1.37.1+k3s1", "minor behind", Available, Some("v1.37.1+k3s1")),
        ("v1.37.1+k3s1", "minor resumed", UpToDate, None),
        ("v1.37.1+k3s1", "unheard", Unknown, None),
        ("v1.39.0+k3s1", "", Unknown, None),
        ("v1.39.0+k3s1", "behind", Unknown, Some("v1.39.0+k3s1")),
    ] {
        let mut k3s = deployed(declared, flags.contains("behind"));
        k3s.unheard.extend(flags.contains("unheard").then(|| "one".into()));
        let running = Running { k3s, is_resumed: flags.contains("resumed"), ..Running::default() };
        let proposed = propose_k3s(&running, &releases, flags.contains("minor"));
        assert_eq!((proposed.state, proposed.target()), (state, target), "{declared} {flags}");
    }
}

#[test]
fn a_minor_version_that_is_held_back_counts_as_left_out_unless_the_interrupted_run_took_one() {
    let releases = Ok(vec!["v1.37.1+k3s1".into(), "v1.38.0+k3s1".into()]);
    for resumes_minor in [false, true] {
        let running = Running {
            k3s: deployed("v1.37.1+k3s1", false),
            is_resumed: true,
            resumes_minor,
            ..Running::default()
        };
        assert_eq!(propose_k3s(&running, &releases, true).ends_current, resumes_minor);
    }
}

#[test]
fn kata_needs_a_known_layout_and_an_archive() {
    let release = |version: &str, arch| KataRelease {
        version: version.into(),
        archives: [(arch, Digest([1; 32]))].into(),
    };
    let mut releases = Vec::from(["5.0.0", "4.2.1", "4.1.1", "4.0.1"].map(|it| release(it, Arch::X86_64)));
    releases.push(release("4.1.2", Arch::Aarch64));
    for (declared, takes_minor, target) in [
        ("4.0.0", false, Some("4.0.1")),
        ("4.0.0", true, Some("4.1.1")),
        ("4.1.1", true, None),
        ("4.2.0", true, None),
    ] {
        let kata = propose_kata(
            &deployed(declared, false),
            &[Arch::X86_64].into(),
            &Ok(releases.clone()),
            takes_minor,
        );
        assert_eq!(kata.target(), target, "{declared}");
        assert!(kata.notes[0].starts_with("5.0.0 exists"));
    }
}

#[test]
fn an_image_is_built_only_for_a_reason_and_a_failed_one_is_not_tried_again() {
    let updates = |count| {
        Ok(Some(vec![PackageUpdate { name: "bash".into(), from: "1".into(), to: "2".into() }; count]))
    };
    let roll_out = || Some(UpdateAction::RollOut { version: "new".into() });
    for (updates, flags, expected) in [
        (updates(0), "", (UpToDate, None, true)),
        (updates(0), "behind", (Available, roll_out(), true)),
        (updates(0), "behind bad", (Available, None, false)),
        (updates(1), "behind bad", (Available, Some(UpdateAction::Build), true)),
        (updates(1), "obstacle", (Available, None, false)),
        (Ok(None), "", (Unknown, Some(UpdateAction::Build), true)),
        (Err("offline".into()), "", (Unknown, None, false)),
        (Err("offline".into()), "behind", (Unknown, roll_out(), false)),
    ] {
        let build_obstacle = flags.contains("obstacle").then(|| "it needs root".into());
        let found = AvailableOs { updates, build_obstacle, has_gpu_driver: false };
        let bad = Vec::from_iter(flags.contains("bad").then(|| "new".into()));
        let os = propose_os(&deployed("new", flags.contains("behind")), &found, &bad);
        assert_eq!((os.state, os.action, os.ends_current), expected, "{found:?} {flags}");
    }
}
