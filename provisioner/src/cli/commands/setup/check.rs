//! `muster check`: checks cluster.toml.

use crate::api::routes;
use crate::api::spelling::counted;
use crate::cli::clients::credential::Credential;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::apply_file::describe_missing_servers;
use crate::cli::operations::unapplied;
use crate::cli::operations::workload_files::{check_workload_files, fetch_listings};
use crate::cli::options::{Common, Output};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::cluster::versions::has_old_etcd;
use crate::config;
use crate::config::checked::{Config, MachineConfig, Os, Unusable};
use crate::config::read_network::network_of_k3s;
use crate::host_network::read::read_lan;
use crate::machines::ineffective;
use clap::Args;
use muster_protocol::hint::Hinted;
use muster_protocol::k3s::options::is_on;
use muster_protocol::k3s::plain;
use muster_protocol::settings::linked_directories;
use serde::Serialize;
use serde_json::json;
use std::net::Ipv4Addr;
use std::path::Path;

/// Something that Muster accepts, but that the operator should know.
#[derive(Debug, Clone, Serialize)]
struct FileFinding {
    level: &'static str,
    message: String,
    hint: Option<String>,
}

impl FileFinding {
    fn warning(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { level: "warning", message: message.into(), hint: Some(hint.into()) }
    }

    fn note(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { level: "note", ..Self::warning(message, hint) }
    }

    fn warning_of(Hinted { message, hint }: Hinted) -> Self {
        Self { level: "warning", message, hint }
    }
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

pub(crate) fn run(common: &Common, args: &CheckArgs) -> Result<(), Failure> {
    let path = config::find(common.config.as_deref())?;
    let config = config::load(&path)?;
    // The configuration may come from a pipe, which can be read only once.
    let cluster = common.cluster.clone().unwrap_or_else(|| config.name.to_string());
    let common = &Common { cluster: Some(cluster), ..common.clone() };
    let applied = find_applied_unusable(common, &config);
    let config = config.usable(&path.display().to_string(), &applied).map_err(config::ConfigError::Faulty)?;
    let stored =
        || Ok(Client::new(common).and_then(|mut client| fetch_listings(&mut client)).unwrap_or_default());
    let (files, absent) = check_workload_files(&path, &config, stored)?;
    let mut findings = findings(common, &path, &config);
    findings.extend(
        absent
            .iter()
            .map(|note| FileFinding { level: "note", ..FileFinding::warning_of(Hinted::of_line(note)) }),
    );
    let (machines, servers) = (config.machines.len(), config.servers().count());
    let adopted = config.machines.iter().filter(|machine| machine.os == Os::Keep).count();
    if args.output == Output::Json {
        return Ok(print::json(&json!({
            "file": path.display().to_string(),
            "cluster": config.name.as_str(),
            "machines": machines,
            "servers": servers,
            "adopted": adopted,
            "manifests": files.objects,
            "findings": findings,
        }))?);
    }
    print::out(&format!(
        "{}: cluster `{}`, {} ({}, {adopted} adopted)\n",
        path.display(),
        config.name,
        counted(machines, "machine"),
        counted(servers, "server"),
    ))?;
    if !files.upload.listings.is_empty() {
        let objects = counted(files.objects.values().map(Vec::len).sum(), "object");
        print::out(&format!("manifests: {} with {objects}\n", counted(files.objects.len(), "file")))?;
    }
    for FileFinding { level, message, hint } in findings {
        print::note(&format!("{level}: {}", Hinted { message, hint }.two_lines()));
    }
    Ok(())
}

/// The file's unusable values that the provisioner already has. It is empty if the provisioner does not answer.
fn find_applied_unusable(common: &Common, config: &Config) -> Vec<Unusable> {
    if config.unusable.is_empty() {
        return Vec::new();
    }
    let status = Client::new(common).ok().and_then(|mut client| client.get(routes::STATUS).ok());
    let applied = status.map(|status| status.cluster.unusable).unwrap_or_default();
    config.unusable.iter().filter(|value| applied.contains(&value.to_string())).cloned().collect()
}

fn findings(common: &Common, path: &Path, config: &Config) -> Vec<FileFinding> {
    // If the cluster exists, the provisioner's refusal of the file says how to add servers.
    let incomplete = describe_missing_servers(config).filter(|_| !cluster_exists(common));
    let mut findings =
        [Vec::from_iter(incomplete.map(FileFinding::warning_of)), warnings(config), notes(config)].concat();
    findings.extend(encryption(config));
    for Unusable { key, value, fault, .. } in &config.unusable {
        findings.push(FileFinding::warning(format!("`{value}` in {key}: {}", fault.what), &fault.hint));
    }
    let unapplied =
        Client::new(common).ok().and_then(|mut client| unapplied::of_config(path, config, &mut client));
    let roster = Credential::load(common).ok().and_then(|credential| credential.roster());
    if roster.is_none_or(|roster| roster.nodes.is_empty()) {
        findings.push(FileFinding::note(
            "some choices are final after the first install, such as the cluster's name, the networks of pods and \
             Services, the CNI, and whether ServiceLB runs",
            "\"Choices that are final\" in docs/configuration.md lists them all",
        ));
    }
    findings.extend(unapplied.map(|it| FileFinding::warning_of(Hinted::of_line(&it.warning))));
    findings
}

fn cluster_exists(common: &Common) -> bool {
    Client::new(common)
        .and_then(|mut client| client.get(routes::STATUS))
        .is_ok_and(|status| status.cluster.is_up())
}

/// Options that work, but leave something to the owner.
fn notes(config: &Config) -> Vec<FileFinding> {
    let extra = &config.k3s.extra;
    let has_image = config.machines.iter().any(|machine| machine.os == Os::Muster);
    let linked = linked_directories(extra).into_iter().filter(|_| has_image);
    let mut notes: Vec<FileFinding> = linked
        .map(|(option, directory)| {
            let effect = match option {
                "flannel-backend" => "no node is ready until you install a CNI plugin. It can write to",
                _ => "this is on the system disk unless another disk is mounted there. Nodes can write to",
            };
            FileFinding::note(
                format!("`{option}`: {effect} {directory}, except in older node images"),
                "muster status names such nodes, and muster apply --system updates them",
            )
        })
        .collect();
    let has_interface = extra.iter().any(|(key, _)| plain(key) == "flannel-iface");
    for (is_set, note) in [
        (has_interface, "`flannel-iface`: k3s does not start on a node without this interface"),
        (
            is_on(extra, "flannel-external-ip"),
            "`flannel-external-ip`: it needs `node-external-ip` on each node",
        ),
        (is_on(extra, "disable-kube-proxy"), "`disable-kube-proxy`: Services work only once you replace it"),
        (
            is_on(extra, "protect-kernel-defaults"),
            "`protect-kernel-defaults`: the agent sets the kubelet's sysctls, also on adopted machines",
        ),
    ] {
        notes.extend(is_set.then(|| FileFinding { level: "note", message: note.into(), hint: None }));
    }
    notes
}

/// A note about unencrypted traffic between the nodes. The choice cannot be changed later.
fn encryption(config: &Config) -> Option<FileFinding> {
    let is_chosen = config.flannel_backend().is_some();
    (!is_chosen && config.machines.len() + config.missing_servers() > 1).then(|| {
        FileFinding::note(
            "traffic between pods on different nodes is unencrypted, and this cannot be changed in a running cluster",
            "if devices that you do not trust share this network, write flannel-backend = \"wireguard-native\" into [k3s.extra]. It costs some speed. \"vxlan\" keeps the default and hides this note",
        )
    })
}

/// What Muster accepts, but what may cause problems.
fn warnings(config: &Config) -> Vec<FileFinding> {
    let own = read_lan(&config.provisioner.interface, &config.lan_addresses()).map(|lan| lan.own_addresses());
    let warnings = without_internet(config).into_iter().chain(without_login(config));
    warnings
        .chain(own.into_iter().flatten().filter_map(|own| taken_by_provisioner(config, own)))
        .chain(taken_by_dhcp(config))
        .chain(unusual_vip(config))
        .chain(example_macs(config))
        .chain(without_effect(config))
        .chain(old_etcd(config))
        .collect()
}

fn without_effect(config: &Config) -> Vec<FileFinding> {
    let lines = ineffective::warnings(config);
    lines.iter().map(|line| FileFinding::warning_of(Hinted::of_line(line))).collect()
}

fn old_etcd(config: &Config) -> Option<FileFinding> {
    let version = &config.k3s.version;
    has_old_etcd(version).then(|| {
        FileFinding::warning(
            format!("k3s {version} is older than v1.36.2, so its etcd needs an upgrade before v1.37"),
            "for a new cluster, write the newest v1.36 or a later release into [k3s]",
        )
    })
}

fn without_login(config: &Config) -> Option<FileFinding> {
    let installs = config.machines.iter().any(|machine| machine.os == Os::Muster);
    (installs && config.authorized_keys.is_empty()).then(|| {
        FileFinding::warning(
            "nobody can log in with SSH to the machines that Muster installs, not even to repair them",
            "write the line of your ~/.ssh/id_ed25519.pub into [ssh]: authorized_keys = [\"ssh-ed25519 ...\"]",
        )
    })
}

/// `own` is the address of this host, which usually is the provisioner.
fn taken_by_provisioner(config: &Config, own: Ipv4Addr) -> Option<FileFinding> {
    if let Some(network) = network_of_k3s(&config.k3s.extra, own) {
        return Some(FileFinding::warning(
            format!("k3s uses {network}, so its nodes cannot reach this host at {own}"),
            "before the first install, set `cluster-cidr` and `service-cidr` in [k3s] extra",
        ));
    }
    if config.k3s.registration.vip() == Some(own) {
        let unless = if config.k3s.move_vip { "is not the provisioner" } else { "runs your load balancer" };
        return Some(FileFinding::warning(
            format!("{own}, the virtual address, is the address of this host"),
            format!("choose a free one, unless this host {unless}"),
        ));
    }
    let has_own = |machine: &&MachineConfig| machine.address.is_some_and(|cidr| cidr.address == own);
    let machine = config.machines.iter().filter(|machine| machine.os == Os::Muster).find(has_own)?;
    Some(FileFinding::warning(
        format!("{own}, the address of `{}`, is the address of this host", machine.name),
        "choose a free one, unless this host is not the provisioner",
    ))
}

/// Without `move_vip`, a load balancer may have the virtual address anywhere. With it, these are mistakes in the file.
fn unusual_vip(config: &Config) -> Option<FileFinding> {
    let (vip, network) = (config.k3s.registration.vip()?, &config.network);
    let why = if network.dhcp_pool.is_some_and(|(first, last)| (first..=last).contains(&vip)) {
        "is in the range of your DHCP server"
    } else if network.gateway.iter().chain(&network.dns).chain(&network.ntp).any(|taken| *taken == vip) {
        "belongs to a machine that [network] names"
    } else if config.servers().next().is_some()
        && !config.servers().filter_map(|server| server.address).any(|cidr| cidr.contains(vip))
    {
        "is not in the servers' network"
    } else {
        return None;
    };
    Some(FileFinding::warning(
        format!("{vip}, the virtual address, {why}"),
        "choose a free one of the servers' network, unless your load balancer owns this address",
    ))
}

/// A machine with a fixed address does not learn the gateway and the DNS servers from DHCP.
fn without_internet(config: &Config) -> Option<FileFinding> {
    let is_fixed = |machine: &MachineConfig| machine.os == Os::Muster && machine.address.is_some();
    let missing = match (config.network.gateway, config.network.dns.as_slice()) {
        (None, []) => "`gateway` and `dns`",
        (None, _) => "`gateway`",
        (_, []) => "`dns`",
        _ => return None,
    };
    config.machines.iter().any(is_fixed).then(|| {
        FileFinding::warning(
            format!(
                "machines with a fixed address cannot download container images: [network] has no {missing}"
            ),
            "write your router's address there: gateway = \"192.168.1.1\", dns = [\"192.168.1.1\"]",
        )
    })
}

/// The docs use the addresses that are reserved for documentation (RFC 7042, section 2.1.2).
fn example_macs(config: &Config) -> impl Iterator<Item = FileFinding> {
    let all = config.machines.iter().flat_map(|it| it.macs.iter().map(move |mac| (&it.name, mac)));
    all.filter(|(_, mac)| mac.0.starts_with(&[0, 0, 0x5e, 0, 0x53])).map(|(name, mac)| {
        FileFinding::warning(
            format!("{mac}, the MAC address of `{name}`, is only an example"),
            "write the one on its label or in its firmware; muster node list --seen shows those that ask to boot",
        )
    })
}

/// A DHCP server can reserve addresses in its range, or give them to others.
fn taken_by_dhcp(config: &Config) -> Vec<FileFinding> {
    let addresses =
        || config.machines.iter().filter_map(|machine| Some((&machine.name, machine.address?.address)));
    let Some((first, last)) = config.network.dhcp_pool else {
        let finding = FileFinding::warning(
            "`muster check` does not know which addresses your DHCP server assigns",
            "write the range into cluster.toml: [network] dhcp_pool = \"FIRST-LAST\"",
        );
        return addresses().next().map(|_| finding).into_iter().collect();
    };
    let inside = addresses().filter(|(_, address)| (first..=last).contains(address));
    let finding = |(name, address)| {
        FileFinding::warning(
            format!("your DHCP server may give {address}, the address of `{name}`, to another machine"),
            format!("choose one outside {first}-{last}, or reserve it for `{name}` in your DHCP server"),
        )
    };
    inside.map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_virtual_address_that_the_servers_do_not_move_is_checked_too() {
        let file =
            include_str!("../../../../tests/fixtures/check/ok-plain.toml").replace("move_vip = true", "");
        for (vip, said) in
            [("1.10", ""), ("1.150", "DHCP server"), ("1.1", "[network] names"), ("2.10", "is not in the")]
        {
            let text = file.replace("vip:192.168.1.10", &format!("vip:192.168.{vip}"));
            let warning =
                unusual_vip(&config::parse("t", &text).unwrap()).map(|it| it.message).unwrap_or_default();
            assert!(warning.contains(said) && warning.is_empty() == said.is_empty(), "{vip}: {warning}");
        }
    }

    #[test]
    fn a_setting_that_does_nothing_is_named() {
        let plain =
            include_str!("../../../../tests/fixtures/check/ok-plain.toml").replace("move_vip = true", "");
        let adopted = plain.replace("role = ", "os = 'keep'\nrole = ");
        let generic = plain.replace("mini-pc", "generic");
        let kata = "[kata]\nversion = '4.1.0'";
        let worker =
            "[[machine]]\nname = 'w'\nclass = 'dgx-spark'\nrole = 'worker'\nmac = ['02:00:00:00:01:04']";
        let own_limits = plain.replace(
            "extra = { ",
            "extra = { kubelet-arg = ['eviction-hard=memory.available<1Gi', 'system-reserved=cpu=1'], ",
        );
        for (text, named) in [
            (format!("{plain}disk = 'largest'\n{worker}\n{kata}\n[image]\nkernel_args = ['a.b=1']"), None),
            (format!("{plain}{worker}\ndisk = 'largest'"), Some("`disk` of `w`")),
            (format!("{plain}{worker}\nreplace = 'auto'"), Some("`replace` of `w`")),
            (format!("{plain}{worker}\nquirks = ['no-http']"), Some("`quirks` of `w`")),
            (format!("{own_limits}{worker}"), Some("`free_memory` of `w`")),
            (format!("{adopted}[image]\npackages = ['htop']"), Some("[image]")),
            (
                format!("{plain}[image]\nkernel_args = ['rd.driver.blacklist=igc']"),
                Some("`rd.driver.blacklist=igc`"),
            ),
            (format!("{generic}{kata}"), Some("[kata]")),
            (
                format!("{plain}{kata}\nruntime.enable_debug = true\nruntime.log_level = 'warn'"),
                Some("`enable_debug`"),
            ),
        ] {
            let mut said = warnings(&config::parse("t", &text).unwrap());
            said.retain(|warning| warning.message.contains("has no effect"));
            assert_eq!(said.len(), usize::from(named.is_some()), "{named:?}: {said:?}");
            assert!(named.is_none_or(|named| said[0].message.contains(named)), "{named:?}: {said:?}");
        }
    }

    #[test]
    fn the_provisioner_has_an_address_of_its_own() {
        let config =
            config::parse("t", include_str!("../../../../tests/fixtures/config/sound.toml")).unwrap();
        let warned =
            |own: [u8; 4]| taken_by_provisioner(&config, own.into()).map(|it| it.message).unwrap_or_default();
        assert_eq!(warned([10, 77, 0, 1]), "");
        assert!(warned([10, 77, 0, 11]).contains("the address of `one`, is the address of this host"));
        assert!(warned([10, 43, 7, 1]).contains("k3s uses 10.43.0.0/16"));
    }

    #[test]
    fn a_k3s_with_an_old_etcd_gets_a_warning() {
        for (version, is_old) in [("v1.34.3", true), ("v1.36.1", true), ("v1.36.2", false)] {
            let text =
                include_str!("../../../../tests/fixtures/config/sound.toml").replace("v1.36.3", version);
            let config = config::parse("t", &text).unwrap().usable("t", &[]).unwrap();
            assert_eq!(warnings(&config).iter().any(|it| it.message.contains("etcd")), is_old, "{version}");
        }
    }
}
