use super::objects::{Pod, Volume};
use super::*;
use muster_protocol::pod_data::{DataKind, DataPlace, Fate};
use muster_protocol::status::LocalVolume;
use serde_json::{Value, json};

const NONE: &str = "It has no local volumes";

fn volume(name: &str, source: &str, path: &str, key: &str, node: &str) -> Volume {
    let rule = json!({"key": key, "operator": "In", "values": [node]});
    Volume::read(&json!({
        "metadata": {"name": name}, "status": {"phase": "Bound"},
        "spec": {
            source: {"path": path}, "claimRef": {"namespace": "shop", "name": format!("{name}-claim")},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [rule]}]}},
        },
    }))
}

fn pod(name: &str, owner: &str, volume: Value) -> Pod {
    let owners = json!([{"kind": owner, "controller": true}]);
    Pod::read(&json!({
        "metadata": {"namespace": "shop", "name": name, "ownerReferences": owners},
        "spec": {"nodeName": "w", "volumes": [volume]},
    }))
}

fn facts() -> PodFacts {
    let place = |kind, path: &str, owner: Option<&str>| DataPlace {
        kind,
        path: path.into(),
        owner: owner.map(Into::into),
        bytes: 1 << 20,
        ..DataPlace::default()
    };
    let places = vec![
        place(DataKind::Volume, "/var/lib/rancher/k3s/storage/db", Some("shop/db-claim")),
        DataPlace {
            after_reinstall: Some(Fate::Kept),
            after_leaving: Some(Fate::Kept),
            ..place(DataKind::Volume, "/mnt/photos", None)
        },
        place(DataKind::LonghornReplica, "/var/lib/longhorn/replicas/long-1f2e", None),
        place(DataKind::EmptyDir, "/1", Some("shop/db-0")),
        place(DataKind::EmptyDir, "/2", Some("shop/logs-x")),
        DataPlace { is_partial: true, ..place(DataKind::Other, "/var/lib/rook", None) },
    ];
    let host = "kubernetes.io/hostname";
    let volumes = vec![
        volume("db", "local", "/var/lib/rancher/k3s/storage/db", host, "w"),
        volume("photos", "hostPath", "/mnt/photos", host, "w"),
        volume("elsewhere", "local", "/var/lib/rancher/k3s/storage/db", host, "other"),
        volume("long", "csi", "", "zone", "a"),
        volume("lvm", "csi", "", "topology.topolvm.io/node", "w"),
    ];
    let pods = vec![
        pod("db-0", "StatefulSet", json!({"persistentVolumeClaim": {"claimName": "db-claim"}})),
        pod("logs-x", "DaemonSet", json!({"hostPath": {"path": "/var/lib/rook/mon"}})),
    ];
    let old = vec![LocalVolume { claim: "shop/old".into(), bytes: 3 << 30, is_partial: false }];
    let last = Some(ReportedPodData {
        age_ms: Some(5_400_000),
        reported_unix_ms: 0,
        volumes: old,
        empty_dirs: Vec::new(),
    });
    let node =
        NodeFacts { name: "w".parse().unwrap(), data: Ok(PodData { places, is_partial: false }), last };
    PodFacts { nodes: vec![node], objects: Ok(Objects { pods, volumes }), now_unix_ms: 180_000 }
}

#[test]
fn a_reinstall_names_what_is_lost_what_is_kept_and_the_orphaned_claims() {
    let expected = "\
This pod data is lost:
  shop/db-claim    1.0 MiB           local volume /var/lib/rancher/k3s/storage/db
  shop/long-claim  1.0 MiB           Longhorn replica /var/lib/longhorn/replicas/long-1f2e
  shop/db-0        1.0 MiB           emptyDir
  shop/logs-x      1.0 MiB           emptyDir
  shop/logs-x      at least 1.0 MiB  hostPath /var/lib/rook
This data is on data disks. It is kept, and its claims stay valid:
  shop/photos-claim  1.0 MiB  local volume /mnt/photos
Measuring on w was cut short, so it may hold more.
The claim shop/db-claim will be orphaned, and its pods cannot start. Afterwards, run:
  kubectl delete pvc -n shop db-claim --wait=false --ignore-not-found
  kubectl delete pod -n shop db-0 --wait=false --ignore-not-found
  kubectl delete pv db --wait=false --ignore-not-found
The claim shop/lvm-claim will be orphaned if its volume is lost, which is unknown.";
    let text = facts().describe_loss(Loss::Erased);
    assert!(text.starts_with(expected), "{text}");
}

#[test]
fn a_removal_orphans_the_claims_on_all_disks() {
    for loss in [Loss::Removed, Loss::Returned] {
        let text = facts().describe_loss(loss);
        assert!(
            text.contains("The claims shop/db-claim, shop/photos-claim, shop/lvm-claim will be orphaned,"),
            "{text}"
        );
        assert_eq!(
            text.contains("pods lose access to it:\n  shop/photos-claim"),
            loss == Loss::Returned,
            "{text}"
        );
    }
}

#[test]
fn a_node_that_cannot_tell_has_unknown_contents() {
    for (status, body, why) in
        [(405, "", "too old"), (503, "no disk\n", "no disk."), (200, "{", "cannot be read")]
    {
        let mut facts = facts();
        facts.nodes[0].data =
            read_answer(status, body.as_bytes(), status == 405).map_err(|error| error.to_string());
        for text in [facts.describe_loss(Loss::Erased), facts.describe_restore(), facts.describe_drain()] {
            assert!(text.contains("The pod data on w is unknown: ") && text.contains(why), "{text}");
        }
        let text = facts.describe_loss(Loss::Erased);
        assert!(
            text.contains("3 min ago, measured up to 90 min before that:\n  shop/old  3.0 GiB\n"),
            "{text}"
        );
        assert!(
            text.contains("shop/photos-claim, shop/lvm-claim will be orphaned if") && !text.contains(NONE),
            "{text}"
        );
    }
}

#[test]
fn only_a_complete_and_empty_answer_means_that_there_is_nothing() {
    for (is_partial, has_volumes) in [(false, false), (true, false), (false, true)] {
        let mut facts = facts();
        facts.nodes[0].data = Ok(PodData { places: Vec::new(), is_partial });
        facts.objects.as_mut().unwrap().volumes.retain(|_| has_volumes);
        assert_eq!(facts.describe_loss(Loss::Erased).contains(NONE), !is_partial && !has_volumes);
    }
}

#[test]
fn without_kubernetes_the_names_of_directories_tell_the_claims() {
    let mut facts = PodFacts { objects: Err("it is off".into()), ..facts() };
    let text = facts.describe_loss(Loss::Erased);
    assert!(
        text.contains("delete pvc -n shop db-claim") && text.contains("Kubernetes cannot be queried"),
        "{text}"
    );
    assert!(facts.describe_drain().contains("may include pods of DaemonSets"));
    facts.nodes[0].data.as_mut().unwrap().places[0].owner = Some("--all/a;\nreboot".into());
    let text = facts.describe_loss(Loss::Erased);
    assert!(text.contains("delete pvc -n NAME NAME ") && !text.contains("\nreboot"), "{text}");
}

#[test]
fn a_drain_spares_the_pod_of_a_daemon_set_and_a_taint_does_not() {
    assert!(facts().describe_drain().ends_with("emptyDir volumes:\n  shop/db-0  1.0 MiB\n"));
    let text = facts().describe_taint(&"w".parse().unwrap(), "a:NoExecute");
    assert!(text.ends_with("  shop/logs-x  loses 1.0 MiB in emptyDir volumes\n"), "{text}");
}

#[test]
fn tolerations_match_as_in_kubernetes() {
    for (toleration, stays) in [
        (json!({"operator": "Exists"}), true),
        (json!({"key": "a", "operator": "Exists", "effect": "NoExecute"}), true),
        (json!({"key": "a", "value": "1"}), true),
        (json!({"key": "a", "value": "2"}), false),
        (json!({"key": "b", "operator": "Exists"}), false),
        (json!({"operator": "Exists", "effect": "NoSchedule"}), false),
        (json!({"key": "a", "value": "1", "effect": "NoExecute", "tolerationSeconds": 60}), false),
    ] {
        let pod = Pod::read(&json!({"spec": {"tolerations": [toleration]}}));
        assert_eq!(pod.tolerates("a=1:NoExecute"), stays, "{toleration}");
    }
}

/// Such an agent takes every other file system for another disk, and does not know what leaving deletes.
#[test]
fn the_guess_of_an_older_agent_is_no_promise() {
    let mut facts = facts();
    let place = json!({
        "kind": "volume", "path": "/mnt/photos", "owner": null, "bytes": 1, "is_partial": false, "is_on_other_disk": true,
    });
    facts.nodes[0].data.as_mut().unwrap().places[1] = serde_json::from_value(place).unwrap();
    for loss in [Loss::Erased, Loss::Returned] {
        let text = facts.describe_loss(loss);
        assert!(text.contains("back it up first:\n  shop/photos-claim"), "{text}");
        assert!(!text.contains("It is kept") && !text.contains("stays on the machine"), "{text}");
    }
    let text = facts.describe_loss(Loss::Erased);
    assert!(text.contains("shop/photos-claim, shop/lvm-claim will be orphaned if"), "{text}");
}

#[test]
fn an_answer_covers_a_volume_that_has_grown_but_no_new_or_unknown_one() {
    let is_covered = |change: fn(&mut Result<PodData, String>)| {
        let mut later = facts();
        change(&mut later.nodes[0].data);
        facts().terms_of_loss(Loss::Erased).covers(&later.terms_of_loss(Loss::Erased))
    };
    assert!(is_covered(|data| data.as_mut().unwrap().places[0].bytes *= 2));
    assert!(!is_covered(|data| data.as_mut().unwrap().places[0].path.push('2')));
    assert!(!is_covered(|data| data.as_mut().unwrap().places[1].after_reinstall = Some(Fate::Lost)));
    assert!(!is_covered(|data| *data = Err("it does not answer".into())));
}
