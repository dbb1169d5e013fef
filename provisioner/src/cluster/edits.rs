//! What a new `cluster.toml` would change. `muster apply --plan` shows it, and `muster apply` does it.

use super::labels::taint_key;
use super::reasons::Refusal;
use super::{final_options, versions};
use crate::api::apply::{Edit, When};
use crate::api::recipe::Recipe;
use crate::config::checked::{
    Config, DiskRule, KataConfig, MachineConfig, NetworkConfig, NodeConfig, ProvisionerConfig,
    RegistryConfig, Topology, Unusable, WorkloadSource,
};
use crate::config::identity::IdentityChange;
use crate::config::read_extra::setting;
use crate::config::read_network::find_node_prefix;
use muster_protocol::class::DmiRule;
use muster_protocol::ids::{Digest, NodeName, Role};
use muster_protocol::image_pulls::ImagePulls;
use muster_protocol::manifest::{Registration, Versions};
use std::collections::BTreeMap;
use std::fmt::Display;

const STILL_A_NODE: &str = "is still a node of the cluster";

/// Whether a file is refused only because nodes that it lacks are still in the cluster. This reads the text, because
/// that is all that a provisioner of any release sends.
pub fn awaits_only_removals(refusal: &str) -> bool {
    refusal.lines().all(|line| line.ends_with(STILL_A_NODE) || line.starts_with("hint: "))
}

/// Why the new configuration cannot be applied. `installed` has the versions that each installed machine runs.
pub fn refusals(old: &Config, new: &Config, installed: &BTreeMap<NodeName, Versions>) -> Vec<String> {
    let mut found = Vec::new();
    if old.name != new.name {
        let name = &old.name;
        found.push(format!(
            "the cluster is called `{name}`, and its name cannot change\nhint: restore name = \"{name}\""
        ));
    }
    for was in old.machines.iter().filter(|machine| installed.contains_key(&machine.name)) {
        let name = &was.name;
        let way_out = match old.missing_servers() {
            0 => format!("hint: muster node remove {name} --wait, then muster apply again"),
            _ => {
                format!("hint: remove `{name}` from cluster.toml and run muster apply, then declare it again")
            }
        };
        match new.machine(name) {
            None => found.push(format!("`{name}` {STILL_A_NODE}\n{way_out}")),
            Some(is) if is.role != was.role => found.push(format!(
                "`{name}` is installed as a {} and cannot become a {} in place\n{way_out}",
                was.role, is.role
            )),
            Some(is) if is.role == Role::Server && is.ip() != was.ip() => {
                found.push(format!("etcd identifies `{name}` by its address, which cannot change\n{way_out}"))
            }
            Some(_) => {}
        }
    }
    for (name, has) in installed.iter().filter(|(name, _)| new.machine(name).is_some()) {
        let may_follow = |has: &str, wanted: &str| versions::may_follow(has, wanted).is_ok();
        let (before, now) = (&old.k3s.version, &new.k3s.version);
        if let Err(why) = versions::may_follow(&has.k3s, now) {
            if matches!(why, Refusal::Downgrade(..)) && versions::may_stay_ahead(&has.k3s, before, installed)
            {
                continue;
            }
            // The version between was applied, but a machine that is off does not have it.
            let is_behind = may_follow(&has.k3s, before) && may_follow(before, now);
            found.push(match is_behind {
                true => format!(
                    "`{name}` still has k3s {} and must be upgraded to {before} before {now}\nhint: power it on and wait until muster status shows it ready; or muster node remove {name}",
                    has.k3s
                ),
                false => format!("`{name}`: {why}"),
            });
        }
    }
    found.extend(versions::etcd_refusals(old, new, installed));
    if !installed.is_empty() && old.missing_servers() == 0 {
        found.extend(final_options::refusals(old, new));
    }
    found
}

/// What the operator must know before these edits are applied. `installed` is as for [`refusals`].
pub fn warnings(
    old: &Config,
    new: &Config,
    edits: &[Edit],
    installed: &BTreeMap<NodeName, Versions>,
) -> Vec<String> {
    let warning = |edit: &Edit| {
        let (name, taint) = edit.evicting_taint().filter(|(name, _)| installed.contains_key(*name))?;
        Some(format!(
            "the taint {taint} deletes every pod on {name} that does not tolerate it, immediately, with \
             its emptyDir data, and despite any PodDisruptionBudget (hint: run muster node drain {name} \
             first, and muster node uncordon {name} afterwards)"
        ))
    };
    let mut found: Vec<String> = edits.iter().filter_map(warning).collect();
    let prefix = find_node_prefix(&new.k3s.extra);
    if !installed.is_empty() && prefix != find_node_prefix(&old.k3s.extra) {
        found.push(format!("`node-cidr-mask-size` gives a /{prefix} only to new nodes; existing nodes keep their pod ranges (hint: reinstall each node that needs the new size)"));
    }
    if !installed.is_empty() && new.kata.is_some() && edits.iter().any(|edit| edit.key == "kata.settings") {
        found.push("Kata's settings reach all nodes at once, and with a wrong one, new Kata pods hang without an error (hint: run muster verify afterwards)".into());
    }
    found
}

/// Every difference. A new key of the configuration does not compile before it has its place here.
pub fn edits(old: &Config, new: &Config) -> Vec<Edit> {
    let Config {
        text: _,
        name,
        topology,
        provisioner,
        network,
        node,
        k3s,
        kata,
        authorized_keys,
        registries,
        image_pulls,
        hardware,
        image,
        workloads,
        machines,
        held_identities,
        unusable,
        warnings: _,
    } = new;
    let mut found = Found { machine: None, edits: Vec::new() };
    found.value("cluster.name", &old.name, name, When::Now);
    found.value("cluster.topology", old.topology.word(), topology.word(), When::Now);
    of_provisioner(&mut found, &old.provisioner, provisioner);
    of_network(&mut found, &old.network, network);
    of_node(&mut found, "node.", &old.node, node);
    let upgrade = if *topology == Topology::Single { When::Downtime } else { When::Upgrade };
    found.value("k3s.version", &old.k3s.version, &k3s.version, upgrade);
    let (was, is) = (registration(&old.k3s.registration), registration(&k3s.registration));
    found.value("k3s.registration", &was, &is, When::K3sStart);
    found.value("k3s.move_vip", &old.k3s.move_vip, &k3s.move_vip, When::Now);
    found.value("k3s.fast_failover", &old.k3s.fast_failover, &k3s.fast_failover, When::K3sStart);
    found.value("k3s.workers_at_once", &old.k3s.workers_at_once, &k3s.workers_at_once, When::Now);
    let extra = |(key, values): &(String, Vec<String>)| setting(key, values);
    found.list("k3s.extra", &old.k3s.extra, &k3s.extra, extra, When::K3sStart);
    found.list(
        "k3s.files",
        &describe_files(&old.k3s.files),
        &describe_files(&k3s.files),
        String::clone,
        When::K3sStart,
    );
    // Otherwise a file that only lacks them could not be applied.
    let is_gone = |one: &&Unusable| one.is_left_out && !unusable.iter().any(|other| other.is_same(one));
    for gone in old.unusable.iter().filter(is_gone) {
        found.add(&gone.key, gone.value.clone(), String::new(), When::Now);
    }
    // `muster fetch` reads Kata's digests from the file.
    let version = |kata: &Option<KataConfig>| kata.as_ref().map_or("", |kata| &kata.version).to_owned();
    found.value("kata.version", &version(&old.kata), &version(kata), upgrade);
    let require = |kata: &Option<KataConfig>| kata.as_ref().map_or("", |kata| kata.require.word()).to_owned();
    found.value("kata.require", &require(&old.kata), &require(kata), When::Now);
    let settings =
        |kata: &Option<KataConfig>| kata.as_ref().map(|kata| kata.settings.clone()).unwrap_or_default();
    let tuned = |(key, value): &(String, String)| format!("{key} = {value}");
    // containerd reads the list of annotations only when k3s starts.
    for when in [When::Now, When::K3sStart] {
        let mut both = [settings(&old.kata), settings(kata)];
        for settings in &mut both {
            settings.retain(|(key, _)| key.ends_with(".enable_annotations") == (when == When::K3sStart));
        }
        found.list("kata.settings", &both[0], &both[1], tuned, when);
    }
    found.list("ssh.authorized_keys", &old.authorized_keys, authorized_keys, |key| short_key(key), When::Now);
    found.list("registries", &old.registries, registries, registry, When::K3sStart);
    of_image_pulls(&mut found, &old.image_pulls, image_pulls);
    let rule =
        |rule: &DmiRule| format!("{}: {} {}", rule.class, rule.vendor, rule.product).trim_end().to_owned();
    found.list("hardware", &old.hardware, hardware, rule, When::Boot);
    of_image(&mut found, &old.image, image);
    of_workloads(&mut found, &old.workloads, workloads);

    for machine in machines {
        found.machine = Some(machine.name.clone());
        match old.machine(&machine.name) {
            None => found.value("machine", "", &what(machine), When::Boot),
            Some(was) => of_machine(&mut found, was, machine),
        }
        let describe = |all: &[IdentityChange]| {
            all.iter()
                .find(|held| held.from.name == machine.name)
                .map(IdentityChange::describe)
                .unwrap_or_default()
        };
        found.value(Edit::IDENTITY, &describe(&old.held_identities), &describe(held_identities), When::Boot);
    }
    for gone in old.machines.iter().filter(|machine| new.machine(&machine.name).is_none()) {
        found.machine = Some(gone.name.clone());
        found.value("machine", what(gone).as_str(), "", When::Now);
    }
    found.machine = None;
    // The first server makes the cluster, and every node has the list.
    let order = |of: &Config, other: &Config| -> Vec<String> {
        let both = of.servers().filter(|server| other.machine(&server.name).is_some());
        both.map(|server| server.name.to_string()).collect()
    };
    found.value("order of servers", &order(old, new).join(", "), &order(new, old).join(", "), When::Now);
    found.edits
}

fn of_workloads(found: &mut Found, old: &[WorkloadSource], new: &[WorkloadSource]) {
    let describe = |WorkloadSource { path, mode, namespace }: &WorkloadSource| match namespace {
        Some(namespace) => format!("{path}: {mode}, in {namespace}"),
        None => format!("{path}: {mode}"),
    };
    found.list(Edit::MANIFESTS, old, new, describe, When::Now);
    let order = |of: &[WorkloadSource], other: &[WorkloadSource]| {
        joined(&Vec::from_iter(of.iter().filter(|it| other.contains(it)).map(|it| &it.path)))
    };
    found.value("order of manifests", &order(old, new), &order(new, old), When::Now);
}

fn describe_files(files: &BTreeMap<String, String>) -> Vec<String> {
    files.iter().map(|(name, text)| format!("{name} ({})", short_digest(text))).collect()
}

fn short_digest(text: &str) -> String {
    format!("SHA-256 {:.12}", Digest::of(text.as_bytes()).to_string())
}

fn of_image_pulls(found: &mut Found, old: &ImagePulls, ImagePulls { proxy, no_proxy, ca }: &ImagePulls) {
    found.value("image_pulls.proxy", &or_empty(&old.proxy), &or_empty(proxy), When::K3sStart);
    found.value("image_pulls.no_proxy", &joined(&old.no_proxy), &joined(no_proxy), When::K3sStart);
    let digest = |ca: &Option<String>| ca.as_deref().map(short_digest).unwrap_or_default();
    found.value("image_pulls.ca", &digest(&old.ca), &digest(ca), When::K3sStart);
}

fn registry(registry: &RegistryConfig) -> String {
    let mirrors = registry.mirrors.iter().map(|mirror| format!("mirror {mirror}"));
    let user = registry.username.iter().map(|user| format!("user {user}"));
    format!("{}: {}", registry.host, mirrors.chain(user).collect::<Vec<String>>().join(", "))
}

fn what(machine: &MachineConfig) -> String {
    format!("{}, {}", machine.role, machine.class)
}

fn of_image(
    found: &mut Found,
    old: &Recipe,
    Recipe { kernel_args, packages, kernel, nvidia, spark }: &Recipe,
) {
    found.value("image.kernel_args", &old.kernel_args.join(" "), &kernel_args.join(" "), When::Boot);
    found.list("image.packages", &old.packages, packages, String::clone, When::Boot);
    found.value("image.kernel", &old.kernel, kernel, When::Boot);
    found.value("image.nvidia", &or_empty(&old.nvidia), &or_empty(nvidia), When::Boot);
    found.value("image.spark", &or_empty(&old.spark), &or_empty(spark), When::Boot);
}

fn of_provisioner(found: &mut Found, old: &ProvisionerConfig, new: &ProvisionerConfig) {
    let ProvisionerConfig { interface, dhcp, user, api_port, http_port, clock } = new;
    found.value("provisioner.interface", &old.interface, interface, When::Serve);
    found.value("provisioner.dhcp", old.dhcp.word(), dhcp.word(), When::Serve);
    found.value("provisioner.user", &or_empty(&old.user), &or_empty(user), When::Serve);
    found.value("provisioner.api_port", &old.api_port, api_port, When::Serve);
    found.value("provisioner.http_port", &or_empty(&old.http_port), &or_empty(http_port), When::Serve);
    found.value("provisioner.clock", old.clock.word(), clock.word(), When::Serve);
}

fn of_network(found: &mut Found, old: &NetworkConfig, new: &NetworkConfig) {
    // `muster check` reads the pool from the file.
    let NetworkConfig { gateway, dns, ntp, ntp_names, dhcp_pool: _ } = new;
    found.value("network.gateway", &or_empty(&old.gateway), &or_empty(gateway), When::Boot);
    found.value("network.dns", &joined(&old.dns), &joined(dns), When::Now);
    found.value("network.ntp", &joined(&old.ntp), &joined(ntp), When::Boot);
    found.value("network.ntp", &joined(&old.ntp_names), &joined(ntp_names), When::Boot);
}

fn of_node(found: &mut Found, section: &str, old: &NodeConfig, new: &NodeConfig) {
    let NodeConfig { sysctls, modules, network_files } = new;
    let texts = |all: &BTreeMap<String, String>| -> Vec<String> {
        all.iter().map(|(name, value)| format!("{name}={value}")).collect()
    };
    found.on_node(&format!("{section}sysctls"), &texts(&old.sysctls), &texts(sysctls), key_of);
    // No module is unloaded.
    let when = if old.modules.iter().all(|name| modules.contains(name)) { When::Now } else { When::Boot };
    found.value(&format!("{section}modules"), &joined(&old.modules), &joined(modules), when);
    let key = format!("{section}network_files");
    found.list(
        &key,
        &describe_files(&old.network_files),
        &describe_files(network_files),
        String::clone,
        When::Now,
    );
}

fn of_machine(found: &mut Found, old: &MachineConfig, new: &MachineConfig) {
    let MachineConfig {
        name: _,
        class,
        role,
        macs,
        serial,
        address,
        disk,
        data_disks,
        install,
        replace,
        os,
        sandbox,
        labels,
        taints,
        node,
        free_memory_mib,
        quirks,
    } = new;
    of_node(found, "", &old.node, node);
    found.value("class", &old.class, class, When::Now);
    found.value("role", &old.role, role, When::Boot);
    found.value("mac", &joined(&old.macs), &joined(macs), When::Boot);
    found.value("serial", &or_empty(&old.serial), &or_empty(serial), When::Boot);
    found.value("address", &or_empty(&old.address), &or_empty(address), When::Boot);
    found.value("disk", &disk_rule(&old.disk), &disk_rule(disk), When::Boot);
    // A node mounts a disk at once, but never unmounts one.
    let adds_only = old.data_disks.iter().all(|was| data_disks.contains(was));
    let when = if adds_only { When::Now } else { When::Boot };
    found.list("data_disks", &old.data_disks, data_disks, ToString::to_string, when);
    found.value("install", old.install.word(), install.word(), When::Boot);
    found.value("replace", old.replace.word(), replace.word(), When::Boot);
    found.value("os", old.os.word(), os.word(), When::Boot);
    // Without sandboxes, the node loses their label at once, and Kata with its next install.
    let to_sandbox = if *sandbox { When::Upgrade } else { When::Now };
    found.value("sandbox", &old.sandbox, sandbox, to_sandbox);
    let (was, is) = (format!("{}Mi", old.free_memory_mib), format!("{free_memory_mib}Mi"));
    found.value("free_memory", &was, &is, When::K3sStart);
    found.value("quirks", &joined(&old.quirks), &joined(quirks), When::Boot);

    let label = |(key, value): &(String, String)| format!("{key}={value}");
    let texts = |labels: &[(String, String)]| labels.iter().map(label).collect::<Vec<String>>();
    found.on_node("labels", &texts(&old.labels), &texts(labels), key_of);
    found.on_node("taints", &old.taints, taints, taint_key);
}

/// `key` of `key=value`.
fn key_of(text: &str) -> &str {
    text.split('=').next().unwrap_or_default()
}

fn disk_rule(rule: &DiskRule) -> String {
    match rule {
        DiskRule::Only => "the only one".into(),
        DiskRule::Smallest => "smallest".into(),
        DiskRule::Largest => "largest".into(),
        DiskRule::Serial(serial) => format!("serial:{serial}"),
        DiskRule::Wwn(wwn) => format!("wwn:{wwn}"),
        DiskRule::Bus(bus) => format!("bus:{}", bus.word()),
    }
}

fn registration(registration: &Registration) -> String {
    match registration {
        Registration::Hosts => "hosts".into(),
        Registration::Dns(name) => format!("dns:{name}"),
        Registration::Vip(address) => format!("vip:{address}"),
    }
}

/// Type, the end of the key itself, and the comment.
fn short_key(key: &str) -> String {
    let mut words = key.split_whitespace();
    let (kind, key) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let end = key.get(key.len().saturating_sub(8)..).unwrap_or(key);
    words.fold(format!("{kind} ...{end}"), |text, word| format!("{text} {word}"))
}

fn or_empty<T: Display>(value: &Option<T>) -> String {
    value.as_ref().map_or_else(String::new, ToString::to_string)
}

fn joined<T: Display>(values: &[T]) -> String {
    values.iter().map(ToString::to_string).collect::<Vec<String>>().join(", ")
}

struct Found {
    /// What the next edits are about.
    machine: Option<NodeName>,
    edits: Vec<Edit>,
}

impl Found {
    fn add(&mut self, key: &str, from: String, to: String, when: When) {
        self.edits.push(Edit { machine: self.machine.clone(), key: key.into(), from, to, when });
    }

    fn value<T: PartialEq + Display + ?Sized>(&mut self, key: &str, old: &T, new: &T, when: When) {
        if old != new {
            self.add(key, old.to_string(), new.to_string(), when);
        }
    }

    fn list<T: PartialEq>(
        &mut self,
        key: &str,
        old: &[T],
        new: &[T],
        text: impl Fn(&T) -> String,
        when: When,
    ) {
        for gone in old.iter().filter(|item| !new.contains(item)) {
            self.add(key, text(gone), String::new(), when);
        }
        for item in new.iter().filter(|item| !old.contains(item)) {
            self.add(key, String::new(), text(item), when);
        }
    }

    /// Labels and taints: a new one replaces the one with its key.
    fn on_node(&mut self, key: &str, old: &[String], new: &[String], name: fn(&str) -> &str) {
        let in_place = |item: &str, others: &[String]| -> String {
            let same = others.iter().filter(|other| name(other) == name(item));
            same.cloned().collect::<Vec<String>>().join(", ")
        };
        for item in new.iter().filter(|item| !old.contains(item)) {
            self.add(key, in_place(item, old), item.clone(), When::Now);
        }
        for gone in old.iter().filter(|item| in_place(item, new).is_empty()) {
            self.add(key, gone.clone(), String::new(), When::Now);
        }
    }
}
