//! `muster cluster destroy` with the real service.

use crate::operators::list_routes;
use crate::support::api::Served;
use crate::support::home::{Home, config};
use crate::support::lan::QuietLan;
use muster::api::teardown::IN_TEARDOWN;

const TEARDOWN: &str = "/v1/cluster/teardown";

#[tokio::test]
async fn a_teardown_refuses_all_other_changes_until_it_is_cancelled() {
    let served = Served::start().await;
    let mut client = served.operator();
    assert_eq!(
        served.post_json(TEARDOWN, r#"{"kind":"confirm","cluster":"lab","targets":[]}"#).await.status,
        200
    );
    let mut open =
        list_routes(&mut client, |status, body| status != 403 && !body.contains(IN_TEARDOWN)).await;
    open.retain(|route| !route.starts_with("GET"));
    assert_eq!(
        open,
        [
            "POST /v1/images",
            "POST /v1/cluster/thaw",
            "POST /v1/cluster/teardown",
            "POST /v1/operators/remove"
        ]
    );
    assert_eq!(served.get_json("/v1/status").await["cluster"]["conditions"][0]["code"], "teardown");
    assert_eq!(served.post_json(TEARDOWN, r#"{"kind":"cancel"}"#).await.status, 200);
    assert_eq!(list_routes(&mut client, |_, body| body.contains(IN_TEARDOWN)).await, [""; 0]);
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn a_cluster_is_destroyed_only_by_its_name_and_from_any_host_and_another_can_follow() {
    let lan = QuietLan::with(&[]);
    let host = lan.provisioner();
    let home = Home::new(&config("lab"));
    let laptop = Home::copy_of(&home.path(""));
    std::fs::remove_dir_all(laptop.path("state")).unwrap();
    for operator in [&laptop, &home] {
        let read = |path: &str| std::fs::read(home.path(path)).unwrap();
        let recovery_key = read("state/keys/recovery.key");
        let operator_key = read("xdg/muster/lab/operator.key");
        let first = home.local.trust().cluster;
        let service = home.serve(host);
        for (option, code) in
            [("--timeout=1m", 2), ("--yes", 2), ("--confirm=other", 2), ("--cancel", 1), ("--confirm=lab", 0)]
        {
            let output = operator.on(host, &["cluster", "destroy", option]);
            assert_eq!(output.code, Some(code), "{option}: {}", output.stderr);
        }
        rig::wait::wait("the service has ended", || service.check_running().is_err());
        service.stop();
        assert!(!operator.path("xdg/muster/lab").exists());

        home.must(&["init"]);
        assert_ne!(home.local.trust().cluster, first);
        assert_ne!(read("xdg/muster/lab/operator.key"), operator_key);
        assert_eq!(read(&format!("state/destroyed-{first}/recovery.key")), recovery_key);
    }
}
