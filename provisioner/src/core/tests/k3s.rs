//! Values of `cluster.toml` with which k3s would not start.

use super::sim::{TOML, World};
use crate::cluster::{labels, maintenance};
use crate::config;
use crate::core::apply::in_force;
use crate::store::Store;
use crate::store::rows::{APPLIED, AppliedRow};
use muster_protocol::ids::NodeName;

fn with_extra(extra: &str) -> String {
    TOML.replacen("[kata]", &format!("extra = {{ {extra} }}\n[kata]"), 1)
}

#[test]
fn what_was_applied_stays_in_force_and_new_mistakes_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::create(&folder.path().join("store.redb")).unwrap();
    let text = with_extra("tls_san = \"k3s.lan\", disable = [\"traefik\"]");
    let file = || Ok(config::parse("cluster.toml", &text).unwrap());
    let refused = in_force(&store, "lab", file(), 1).unwrap_err().to_string();
    assert!(refused.contains("did you mean `tls-san`?"), "{refused}");
    // An earlier release has accepted it.
    let row = AppliedRow { text: text.clone(), at_unix_ms: 1, by: None };
    store.write(|tx| tx.put(APPLIED, "config", &row)).unwrap();

    let mut world = World::new().with_artifacts();
    world.core.cx.config = in_force(&store, "lab", file(), 2).unwrap();
    world.open_window();
    world.installed(4);
    let shared = world.manifest(&"w".parse().unwrap()).unwrap().k3s.shared;
    assert_eq!(shared, [("disable".to_owned(), vec!["traefik".to_owned()])]);
    let shown = world.status().cluster.unusable;
    assert!(shown.len() == 1 && shown[0].contains("`tls_san = k3s.lan` in k3s.extra"), "{shown:?}");

    let other = text.replace("[k3s]", "[network]\ndns = [\"10.77.0.1\"]\n[k3s]");
    assert_eq!(world.apply(&other, true).unwrap().edits.len(), 1, "the unchanged value is only a warning");
    let worse = text.replace("tls_san", "tls_sans");
    let refused = world.apply(&worse, true).unwrap_err().to_string();
    assert!(refused.contains("k3s has no option `tls_sans`"), "{refused}");
    let mended = world.apply(&with_extra("disable = [\"traefik\"]"), false).unwrap().edits;
    assert_eq!((mended.len(), &*mended[0].from), (1, "tls_san = k3s.lan"));
    assert!(world.status().cluster.unusable.is_empty());
}

#[test]
fn a_second_taint_with_the_same_key_and_effect_is_refused_or_left_out() {
    let taints = r#"taints = ["a=1:NoSchedule", "a=2:NoSchedule", "a:NoExecute"]"#;
    let text = format!("{TOML}{taints}");
    let mut world = World::ready();
    world.installed(4);
    let refused = world.apply(&text, true).unwrap_err().to_string();
    assert!(refused.contains("`a=1:NoSchedule` has the same key and effect"), "{refused}");
    // An earlier release has accepted it.
    world.core.cx.config = config::parse("t", &text).unwrap();
    assert_eq!(world.manifest(&"w".parse().unwrap()).unwrap().taints, ["a=1:NoSchedule", "a:NoExecute"]);
    assert_eq!(world.status().cluster.unusable.len(), 1);
    assert_eq!(world.apply(&text, true).unwrap().edits, []);
}

#[test]
fn a_label_that_no_kubelet_may_set_goes_through_the_api_alone() {
    let mut world = World::ready();
    world.installed(4);
    let labels =
        "role = \"worker\"\nlabels = { \"node-role.kubernetes.io/worker\" = \"true\", rack = \"1\" }";
    world.apply(&TOML.replace("role = \"worker\"", labels), false).unwrap();
    let name: NodeName = "w".parse().unwrap();
    assert_eq!(world.manifest(&name).unwrap().labels, [("rack".to_owned(), "1".to_owned())]);
    let wanted = labels::of_nodes(&world.core.cx.config, |_| true, |_| true);
    let node = wanted.iter().find(|node| node.node == name).unwrap();
    assert!(node.labels.iter().any(|(key, _)| key == "node-role.kubernetes.io/worker"), "{node:?}");
}

#[test]
fn a_plan_warns_of_a_new_taint_that_deletes_pods() {
    let mut world = World::ready();
    let warnings = |world: &mut World, taint: &str, dry_run| {
        world.apply(&format!("{TOML}taints = [\"{taint}\"]"), dry_run).unwrap().warnings.join("\n")
    };
    assert_eq!(warnings(&mut world, "a:NoExecute", true), "", "it is not installed, so it has no pods");
    world.installed(4);
    assert_eq!(warnings(&mut world, "a:NoSchedule", true), "");
    assert!(warnings(&mut world, "a:NoExecute", false).contains("a:NoExecute deletes every pod on w"));
    assert_eq!(warnings(&mut world, "a:NoExecute", true), "", "it has the taint already");
    assert!(warnings(&mut world, "a=2:NoExecute", true).contains("muster node drain w"));
}

#[test]
fn a_node_gets_the_memory_limits_of_its_entry() {
    let mut world = World::ready();
    world.installed(4);
    world
        .apply(&TOML.replace("role = \"worker\"", "role = \"worker\"\nfree_memory = \"100Mi\""), false)
        .unwrap();
    let shared = |name: &str| world.manifest(&name.parse().unwrap()).unwrap().k3s.shared;
    let [(key, args)] = &shared("w")[..] else { panic!("{:?}", shared("w")) };
    assert!(key == "kubelet-arg" && args[0].starts_with("eviction-hard=memory.available<100Mi,"), "{args:?}");
}

#[test]
fn no_second_dns_server_is_added_where_coredns_is_disabled() {
    for (extra, is_added) in [
        ("disable = [\"traefik\"]", true),
        ("disable = [\"coredns\"]", false),
        ("\"disable+\" = \"traefik,coredns\"", false),
    ] {
        let mut world = World::new();
        world.core.cx.config = config::parse("t", &with_extra(extra)).unwrap();
        let addons = world.core.write(world.now, |step| step.facts()).unwrap().addons;
        assert_eq!(addons.contains(&maintenance::DNS_REPLICAS), is_added, "{extra}");
    }
}

#[test]
fn a_dgx_spark_keeps_memory_free_unless_its_entry_says_otherwise() {
    let free = |class: &str| {
        let config = config::parse("t", &TOML.replace("class = \"rtx-host\"", class)).unwrap();
        config.machine(&"w".parse().unwrap()).unwrap().free_memory_mib
    };
    assert_eq!(free("class = \"rtx-host\""), 0);
    assert_eq!(free("class = \"dgx-spark\"\nos = \"muster\""), 4096);
    assert_eq!(free("class = \"dgx-spark\"\nos = \"muster\"\nfree_memory = \"0\""), 0);
}

#[test]
fn the_status_names_the_networks_of_pods_and_services() {
    let mut world = World::new();
    let networks = |world: &World| world.status().cluster.networks;
    assert_eq!(networks(&world), ["10.42.0.0/16", "10.43.0.0/16"]);
    world.core.cx.config = config::parse("t", &with_extra("cluster-cidr = \"10.52.0.0/16\"")).unwrap();
    assert_eq!(networks(&world), ["10.52.0.0/16", "10.43.0.0/16"]);
}
