use super::*;
use crate::state::{BOOT, MANIFEST};
use crate::testing::{Cluster, Scratch, node};

/// A new node whose manifest has a sysctl.
fn new_node() -> Scratch {
    let cluster = Cluster::new();
    let root = node(&cluster, 4);
    let mut manifest = cluster.manifest(4);
    manifest.settings.sysctls.insert("vm.min_free_kbytes".into(), "1073741824".into());
    root.save(MANIFEST, &cluster.sign(&manifest)).unwrap();
    root
}

struct ServiceRun {
    watch: SettingsWatch,
    has_set_sysctl: bool,
    warnings: String,
}

/// Starts the service, and runs its rounds for this time. Dropping the result is a crash.
async fn run_service(root: &Root, seconds: u64) -> ServiceRun {
    let mut node = NodeState::start(root.clone(), &root.path(BOOT)).await.unwrap();
    let mut run =
        ServiceRun { watch: SettingsWatch::start(&node), has_set_sysctl: false, warnings: String::new() };
    for second in (0..=seconds).step_by(5) {
        let now_ms = node.memory.started_ms + second * 1000;
        run.has_set_sysctl |= run.watch.prepare(&mut node, true, now_ms)
            && !node.local.manifest.get().settings.sysctls.is_empty();
        let mut seen = SettingsSeen::default();
        run.watch.evaluate(&mut node, true, true, now_ms, &mut seen).await;
        run.warnings = seen.failures.join("\n");
    }
    run
}

#[tokio::test]
async fn a_sysctl_is_skipped_after_a_crash_but_not_after_a_clean_stop() {
    let root = new_node();
    run_service(&root, 0).await.watch.stop(&root);
    assert!(run_service(&root, 0).await.has_set_sysctl);
    for _ in 0..2 {
        let run = run_service(&root, 100).await;
        assert!(!run.has_set_sysctl);
        assert!(
            run.warnings.contains("crashed or lost power after a change of the sysctl vm.min_free_kbytes"),
            "{}",
            run.warnings
        );
    }
}

#[tokio::test]
async fn a_sysctl_that_is_fatal_only_at_boot_is_skipped_for_one_start() {
    let root = new_node();
    run_service(&root, 100).await;
    for _ in 0..MAX_UNFINISHED_STARTS {
        assert!(run_service(&root, 10).await.has_set_sysctl);
    }
    let run = run_service(&root, 100).await;
    assert!(!run.has_set_sysctl && run.warnings.contains("runs without `sysctls`"), "{}", run.warnings);
    assert!(run_service(&root, 0).await.has_set_sysctl);
}

#[tokio::test]
async fn a_sysctl_is_not_tried_unless_the_trial_is_on_the_disk() {
    let root = new_node();
    std::fs::create_dir(root.path(SETTINGS_TRIALS)).unwrap();
    let run = run_service(&root, 100).await;
    assert!(!run.has_set_sysctl && run.warnings.contains("cannot write"), "{}", run.warnings);
}
