//! Tests a new `cluster.toml` through the whole core: what is announced, and what every
//! machine gets afterwards.

use super::sim::{TOML, World};
use crate::api::apply::{Apply, ApplyPlan, Edit, When};
use crate::api::artifacts::ArtifactKind;
use crate::cluster::change::upgrade::Outdated;
use crate::cluster::edits::awaits_only_removals;
use crate::cluster::phases::{UpgradePhase, Work};
use crate::cluster::record::Change;
use crate::config::{self, ConfigError};
use crate::core::Core;
use crate::core::apply::in_force;
use crate::core::operator::OperatorError;
use crate::machines::{known::machine_row, manifest::manifest, pinned};
use crate::store::Store;
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::manifest::{K3s, Manifest, Network};
use std::collections::BTreeMap;

/// What each machine gets, by the keys of `cluster.toml`.
type Told = BTreeMap<(String, String), String>;

impl World {
    pub(super) fn apply(&mut self, text: &str, dry_run: bool) -> Result<ApplyPlan, OperatorError> {
        let (now, by) = (self.pass(100), self.person());
        self.core.apply(now, by, &Apply { text: text.into(), dry_run, ..Apply::default() })
    }

    pub(super) fn register(&mut self, kind: ArtifactKind, version: &str) {
        self.add(&self.artifact(kind, version, "file", version.as_bytes()));
    }

    pub(super) fn manifest(&self, name: &NodeName) -> Option<Manifest> {
        let (cx, record) = (&self.core.cx, self.core.cluster.record());
        let made = cx.store.write(|tx| manifest(cx, tx, self.now, record, name, Number::default()));
        Some(self.verified(&made.unwrap().ok()?.signed))
    }

    fn told(&self) -> Told {
        let core = &self.core;
        let mut told = Told::new();
        let mut add = |machine: &str, key: &str, value: &dyn std::fmt::Debug| {
            told.insert((machine.into(), key.into()), format!("{value:?}"));
        };
        for machine in &core.cx.config.machines {
            let name = machine.name.as_str();
            let Some(manifest) = self.manifest(&machine.name) else { continue };
            // Names all fields, so that a new one cannot be forgotten.
            let Manifest {
                number: _,
                node: _,
                key: _,
                cluster_name: _,
                expires_at: _,
                class,
                role,
                network,
                k3s,
                kata,
                settings,
                labels,
                taints,
                authorized_keys,
                registries,
                detected: _,
                moved_to: _,
                data_disks,
            } = &manifest;
            let Network { macs: _, address, gateway, dns, ntp } = network;
            let K3s {
                version: _,
                files: _,
                servers,
                registration,
                move_vip,
                fast_failover,
                shared,
                stand_in: _,
                any_version: _,
            } = k3s;
            add(name, "class", class);
            add(name, "role", role);
            add(name, "address", address);
            add(name, "network.gateway", gateway);
            add(name, "network.dns", dns);
            add(name, "network.ntp", &(ntp, &settings.ntp_names));
            add(name, "node.sysctls", &settings.sysctls);
            add(name, "node.modules", &settings.modules);
            add(name, "node.network_files", &settings.network_files);
            add(name, "image_pulls.proxy", &settings.image_pulls.proxy);
            add(name, "k3s.files", &settings.files);
            add(name, "order of servers", servers);
            add(name, "k3s.registration", registration);
            add(name, "k3s.move_vip", move_vip);
            add(name, "k3s.fast_failover", fast_failover);
            add(name, "k3s.extra", shared);
            add(name, "kata.require", &kata.as_ref().map(|kata| kata.require));
            add(name, "kata.settings", &kata.as_ref().map(|kata| &kata.settings));
            add(name, "data_disks", data_disks);
            add(name, "labels", labels);
            add(name, "taints", taints);
            add(name, "ssh.authorized_keys", authorized_keys);
            add(name, "registries", registries);
        }
        let table = core.boot_table().unwrap();
        for (mac, machine) in &table.machines {
            add(machine.node.as_str(), "machine", &());
            add(machine.node.as_str(), "mac", mac);
        }
        let view = core.cx.store.view().unwrap();
        for node in outdated(core) {
            let has = machine_row(&view, &node.node).unwrap().versions.unwrap();
            if has.k3s != node.to.k3s {
                add(node.node.as_str(), "k3s.version", &node.to.k3s);
            }
            if has.kata != node.to.kata {
                add(node.node.as_str(), "kata.version", &node.to.kata);
            }
        }
        told
    }
}

fn outdated(core: &Core) -> Vec<Outdated> {
    let installed = pinned::installed(&core.cx.store.view().unwrap(), &core.cx.config).unwrap();
    crate::cluster::versions::outdated(&core.cx.config, core.cluster.record(), &installed, false).1
}

/// Each edit changes the result of the edits before it.
const EDITS: &[(&str, &str, &str)] = &[
    ("a label", "role = \"worker\"", "role = \"worker\"\nlabels = { zone = \"a\" }"),
    ("its value", "zone = \"a\"", "zone = \"b\""),
    ("no label", "labels = { zone = \"b\" }", ""),
    ("other taints", "role = \"worker\"", "role = \"worker\"\ntaints = [\"mine=yes:NoSchedule\"]"),
    (
        "an SSH key",
        "[k3s]",
        "[ssh]\nauthorized_keys = [\"ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxh me@here\"]\n[k3s]",
    ),
    ("a registry", "[k3s]", "[registries.\"docker.io\"]\nmirrors = [\"https://hub.lan\"]\n[k3s]"),
    ("its mirror", "https://hub.lan", "https://hub2.lan"),
    ("name servers", "[k3s]", "[network]\ndns = [\"10.77.0.1\"]\n[k3s]"),
    ("a gateway", "dns = [", "gateway = \"10.77.0.1\"\ndns = ["),
    ("a time server's name", "dns = [", "ntp = [\"ntp.lan\"]\ndns = ["),
    ("a network file", "[k3s]", "[node.network_files]\n'20-a.network' = \"[Match]\\nName=eth1\"\n[k3s]"),
    ("a proxy", "[k3s]", "[image_pulls]\nproxy = 'http://proxy:3128'\n[k3s]"),
    ("a sysctl", "[k3s]", "[node]\nsysctls = { \"vm.swappiness\" = 1 }\n[k3s]"),
    ("a module", "[k3s]", "modules = [\"nbd\"]\n[k3s]"),
    ("a file", "[kata]", "files = { a = \"one\" }\n[kata]"),
    ("its text", "a = \"one\"", "a = \"two\""),
    ("an option of k3s", "[kata]", "extra = { disable = [\"traefik\"] }\n[kata]"),
    ("another way to the servers", "[kata]", "registration = \"dns:k3s.lan\"\n[kata]"),
    ("a virtual address", "dns:k3s.lan", "vip:10.77.0.10"),
    ("shorter timers", "[kata]", "fast_failover = true\n[kata]"),
    ("which the servers move", "[kata]", "move_vip = true\n[kata]"),
    ("what Kata needs", "require = \"files\"", "require = \"kvm\""),
    (
        "an address",
        "mac = [\"02:00:00:00:00:04\"]",
        "mac = [\"02:00:00:00:00:04\"]\naddress = \"10.77.0.14/24\"",
    ),
    ("a MAC address", "02:00:00:00:00:04", "02:00:00:00:00:44"),
    (
        "a machine",
        "[kata]",
        "[[machine]]\nname = \"x\"\nclass = \"generic\"\nrole = \"worker\"\nmac = [\"02:00:00:00:00:05\"]\n[kata]",
    ),
    (
        "no machine",
        "[[machine]]\nname = \"x\"\nclass = \"generic\"\nrole = \"worker\"\nmac = [\"02:00:00:00:00:05\"]\n",
        "",
    ),
    ("a new k3s", "v1.36.3+k3s1", "v1.37.0+k3s1"),
    ("a setting of Kata", "require = \"kvm\"", "require = \"kvm\"\nruntime.enable_debug = true"),
    ("a new Kata", "4.1.0", "4.2.0"),
];

#[test]
fn the_plan_says_exactly_what_is_done() {
    let mut world = World::ready();
    (1..=4).for_each(|n| drop(world.installed(n)));
    world.register(ArtifactKind::K3s, "v1.37.0+k3s1");
    world.register(ArtifactKind::Kata, "4.2.0");
    let mut text = TOML.to_owned();
    assert_eq!(world.apply(&text, false).unwrap().edits, []);
    for (what, old, new) in EDITS {
        assert!(text.contains(old), "{what}");
        text = text.replacen(old, new, 1);
        let before = world.told();
        let plan = world.apply(&text, true).unwrap();
        assert_eq!(world.told(), before, "{what}: it was only asked");
        assert_eq!(world.apply(&text, false).unwrap().edits, plan.edits, "{what}");
        let after = world.told();
        let keys = before.keys().chain(after.keys());
        let mut changed: Vec<_> = keys.filter(|key| before.get(*key) != after.get(*key)).cloned().collect();
        changed.sort();
        changed.dedup();
        assert_eq!(changed, announced(&plan.edits), "{what}: {plan:?}");
        assert_eq!(world.apply(&text, true).unwrap().edits, [], "{what}: nothing is left to do");
    }
}

/// Machine and key of every edit. An edit of the whole cluster reaches all machines, one of Kata
/// those that run sandboxes.
fn announced(edits: &[Edit]) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for Edit { machine, key, .. } in edits {
        let machines: Vec<&str> = match machine {
            Some(machine) => vec![machine.as_str()],
            None if key.starts_with("kata.") => vec!["s1", "s2", "s3"],
            None => vec!["s1", "s2", "s3", "w"],
        };
        found.extend(machines.iter().map(|machine| ((*machine).to_owned(), key.clone())));
        // When a machine is added or removed, so are its addresses.
        found
            .extend(machine.iter().filter(|_| key == "machine").map(|name| (name.to_string(), "mac".into())));
    }
    found.sort();
    found.dedup();
    found
}

#[test]
fn a_node_that_had_kata_can_still_be_upgraded() {
    let mut world = World::ready();
    (1..=4).for_each(|n| drop(world.installed(n)));
    world.register(ArtifactKind::K3s, "v1.37.0+k3s1");
    let without = TOML.replace("[kata]\nversion = \"4.1.0\"\nrequire = \"files\"\n", "");
    world.apply(&without, false).unwrap();
    assert_eq!(outdated(&world.core), [], "Kata leaves with the next install");
    world.apply(&without.replace("v1.36.3", "v1.37.0"), false).unwrap();
    let Outdated { node, to, .. } = outdated(&world.core).remove(0);
    let work = Work::Upgrade { phase: UpgradePhase::Fetch, to: to.clone() };
    world.core.cluster.record_mut().change = Some(Change::new(node.clone(), Number::default(), work));
    assert_eq!(world.manifest(&node).unwrap().versions(), to, "the upgrade waits until it has these");

    // Or Kata is removed in the middle of an upgrade.
    let with = TOML.replace("v1.36.3", "v1.37.0");
    world.apply(&with, false).unwrap();
    world.apply(&without.replace("v1.36.3", "v1.37.0"), false).unwrap();
    let to = world.core.cluster.record().upgrade_of(&node).cloned();
    assert_eq!(world.manifest(&node).map(|manifest| manifest.versions()), to);
}

#[test]
fn what_would_harm_a_running_cluster_is_refused_with_a_way_out() {
    let mut world = World::ready();
    (1..=4).for_each(|n| drop(world.installed(n)));
    let machine = "[[machine]]\nname = \"w\"\nclass = \"rtx-host\"\nrole = \"worker\"\nmac = [\"02:00:00:00:00:04\"]\ninstall = \"auto\"\n";
    for (old, new, why) in [
        ("name = \"lab\"", "name = \"other\"", "its name cannot change"),
        (machine, "", "muster node remove w"),
        ("10.77.0.11/24", "10.77.0.21/24", "etcd identifies `s1` by its address"),
        ("v1.36.3", "v1.36.2", "cannot be downgraded"),
        ("v1.36.3", "v1.38.0", "would skip v1.37"),
        ("v1.36.3", "v1.37.0", "k3s v1.37.0+k3s1 for x86_64 is not registered (hint: muster fetch)"),
        ("4.1.0", "4.2.0", "Kata 4.2.0 for x86_64 is not registered (hint: muster fetch)"),
        ("[kata]", "extra = { flannel-backend = \"host-gw\" }\n[kata]", "must be the same on all servers"),
        ("[kata]", "extra = { disable = [\"servicelb\"] }\n[kata]", "must be the same on all servers"),
        ("role = \"server\"", "rolle = \"server\"", "unknown key `rolle`"),
    ] {
        assert!(TOML.contains(old), "{old}");
        let text = TOML.replacen(old, new, 1);
        for dry_run in [true, false] {
            let refused = world.apply(&text, dry_run).unwrap_err().to_string();
            assert!(refused.contains(why), "{new}: {refused}");
        }
        let revision = world.core.cx.store.revision();
        let compared = world.core.compare(world.now, world.person(), text).unwrap();
        assert!(compared.refusal.is_some_and(|refused| refused.contains(why)), "{new}");
        assert_eq!(world.core.cx.store.revision(), revision);
    }
    assert_eq!(world.core.cx.config, config::parse("cluster.toml", TOML).unwrap());
}

#[test]
fn a_removal_is_offered_only_if_the_file_is_acceptable_afterwards() {
    let mut world = super::cluster::Servers::with_worker().0.world;
    let without = |name: &str| {
        let kept = TOML.split("[[machine]]").filter(|entry| !entry.contains(&format!("name = \"{name}\"")));
        kept.collect::<Vec<_>>().join("[[machine]]")
    };
    for (text, is_offered) in
        [(without("w"), true), (without("s3"), false), (without("w").replace("v1.36.3", "v1.38.0"), false)]
    {
        let refusal = world.core.compare(world.now, world.person(), text).unwrap().refusal.unwrap();
        assert_eq!(awaits_only_removals(&refusal), is_offered, "{refusal}");
    }
}

#[test]
fn a_frozen_provisioner_does_not_complain_of_an_unchanged_file() {
    let mut world = World::new();
    world.core.second_provisioner(world.now, [10, 77, 0, 9].into());
    assert!(world.apply(TOML, true).is_err());
    assert_eq!(world.core.compare(world.now, world.person(), TOML.into()).unwrap(), Default::default());
}

#[test]
fn a_machine_that_is_off_for_two_versions_is_named_with_a_way_out() {
    let mut world = World::ready();
    world.installed(4);
    for version in ["v1.37.0+k3s1", "v1.38.0+k3s1"] {
        world.register(ArtifactKind::K3s, version);
    }
    world.apply(&TOML.replace("v1.36.3", "v1.37.0"), false).unwrap();
    let refused = world.apply(&TOML.replace("v1.36.3", "v1.38.0"), false).unwrap_err().to_string();
    assert!(refused.contains("must be upgraded to v1.37.0+k3s1 before v1.38.0+k3s1\nhint: "), "{refused}");
    assert!(refused.contains("muster node remove w"), "{refused}");
}

#[test]
fn a_plan_that_is_out_of_date_is_not_carried_out() {
    let mut world = World::new();
    let labelled = |zone: &str| {
        TOML.replace("role = \"worker\"", &format!("role = \"worker\"\nlabels = {{ zone = \"{zone}\" }}"))
    };
    let base = Some(world.apply(&labelled("a"), true).unwrap().base);
    world.apply(&labelled("b"), false).unwrap();
    let (now, by) = (world.now, world.person());
    let late =
        world.core.apply(now, by, &Apply { text: labelled("a"), dry_run: false, base, ..Apply::default() });
    assert!(late.unwrap_err().to_string().contains("in the meantime"));
}

#[test]
fn only_the_first_start_takes_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::create(&folder.path().join("store.redb")).unwrap();
    let file = |text: String| Ok(config::parse("cluster.toml", &text).unwrap());
    let renamed = in_force(&store, "home", file(TOML.into()), 1).unwrap_err().to_string();
    assert!(renamed.contains("hint: write name = \"home\""), "{renamed}");
    let first = in_force(&store, "lab", file(TOML.into()), 1).unwrap();
    assert_eq!(first, config::parse("cluster.toml", TOML).unwrap());
    let edited = TOML.replace("v1.36.3", "v1.37.0").replace("\"lo\"", "\"eth7\"");
    let later = in_force(&store, "lab", file(edited), 2).unwrap();
    assert_eq!(later.k3s, first.k3s);
    assert_eq!(later.provisioner.interface, "eth7", "that is about this computer");
    assert_eq!(in_force(&store, "lab", Err(ConfigError::NotFound), 3).unwrap(), first);
    let empty = Store::create(&folder.path().join("other.redb")).unwrap();
    assert!(in_force(&empty, "lab", Err(ConfigError::NotFound), 3).is_err());
}

#[test]
fn labels_and_taints_that_are_gone_from_the_file_are_announced() {
    let parse = |text: &str| config::parse("cluster.toml", text).unwrap();
    let with = |line: &str| parse(&TOML.replace("role = \"worker\"", &format!("role = \"worker\"\n{line}")));
    let rows = |old: &str, new: &str| -> Vec<(String, String, When)> {
        let edits = crate::cluster::edits::edits(&with(old), &with(new));
        edits.into_iter().map(|edit| (edit.from, edit.to, edit.when)).collect()
    };
    let row = |from: &str, to: &str, when| (from.to_owned(), to.to_owned(), when);
    assert_eq!(
        rows("labels = { a = \"1\", b = \"1\" }", "labels = { a = \"2\" }"),
        [row("a=1", "a=2", When::Now), row("b=1", "", When::Now)]
    );
    assert_eq!(
        rows("taints = [\"a=1:NoSchedule\", \"b:NoExecute\"]", "taints = [\"a=1:NoExecute\"]"),
        [row("a=1:NoSchedule", "a=1:NoExecute", When::Now), row("b:NoExecute", "", When::Now)]
    );
}
