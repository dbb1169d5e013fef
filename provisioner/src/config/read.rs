//! Checks the sections of `cluster.toml` and makes the configuration from them. Collects all mistakes, so
//! that one run shows them all.

use super::checked::{Clock, Config, Dhcp, K3sConfig, KataConfig, ProvisionerConfig, Topology};
use super::faults::{Fault, did_you_mean};
use super::read_image_pulls::{check_proxy_host, read_image_pulls};
use super::read_network_context::Surroundings;
use super::read_network_files::read_network_files;
use super::read_workloads::read_workloads;
use super::reader::Reader;
use super::wire;
use super::{
    read_extra, read_image, read_kata, read_machine, read_needs, read_network, read_node, read_registry,
    read_ssh, shape,
};
use muster_protocol::class::{Class, DmiRule};
use muster_protocol::ids::{Arch, NodeName, Role};
use muster_protocol::manifest::{Kata, KataRequire, Registration};
use std::net::Ipv4Addr;
use toml::Spanned;

pub(super) fn config(text: &str, file: &wire::File) -> Result<Config, Vec<Fault>> {
    let reader = &mut Reader { text, faults: Vec::new(), unusable: Vec::new(), warnings: Vec::new() };
    let name = reader.parse::<NodeName>(
        &file.cluster.name,
        "the cluster name must be a DNS label, because it becomes part of host names",
    );
    let topology = reader.word_or(&file.cluster.topology, "topology", Topology::WORDS, Topology::Ha);
    let provisioner = provisioner(reader, &file.provisioner);
    let network = read_network::network(reader, file.network.as_ref());
    let mut node = read_node::node(reader, &file.node.sysctls, &file.node.modules);
    let k3s = k3s(reader, &file.k3s);
    let kata = file.kata.as_ref().and_then(|written| kata(reader, written));
    let authorized_keys = read_ssh::keys(reader, file.ssh.as_ref());
    let registries = read_registry::registries(reader, &file.registries);
    let image_pulls = read_image_pulls(reader, &file.image_pulls);
    let hardware = file.hardware.iter().filter_map(|line| hardware(reader, line)).collect();
    let workloads = read_workloads(reader, &file.manifests);
    let image = read_image::recipe(reader, file.image.as_ref());
    let mut machines = read_machine::machines(reader, &file.machine, &network, kata.is_some());
    node.network_files = read_network_files(reader, file, &mut machines);
    let extra = k3s.as_ref().map_or(&[][..], |k3s| &k3s.extra);
    read_network::addresses(reader, file, extra);
    read_network::check_dhcp_pool(reader, &network, &machines);
    let vip = k3s.as_ref().and_then(|k3s| k3s.registration.vip());
    let surroundings =
        Surroundings { shared: &node.network_files, machines: &machines, network: &network, vip, extra };
    surroundings.check_files(reader, file);
    check_proxy_host(reader, &file.image_pulls, &machines);
    let servers = machines.iter().filter(|machine| machine.role == Role::Server).count();
    let missing_servers = topology.map_or(0, |topology| topology.fewest_servers().saturating_sub(servers));
    read_network::check_pod_ranges(reader, file, extra, machines.len() + missing_servers);
    read_network::resolvable(reader, file, &network, &machines);
    if let Some(k3s) = &k3s {
        read_needs::check(reader, &file.k3s, k3s, &machines, &node.network_files);
        if let Some(key) =
            file.k3s.fast_failover.as_ref().filter(|_| k3s.fast_failover && !k3s.supports_fast_failover())
        {
            reader.fault(
                key,
                "`fast_failover` needs k3s v1.32 or newer",
                "remove the key until you have upgraded",
            );
        }
    }
    let needs_template = kata.is_some() && machines.iter().any(|machine| machine.sandbox);
    if needs_template && k3s.as_ref().is_some_and(|k3s| !has_containerd_2(k3s)) {
        reader.cannot_work(
            &file.k3s.version,
            ("k3s.version", file.k3s.version.get_ref()),
            "the containerd in this k3s version cannot start Muster's Kata containers",
            "use v1.32.2 or newer, or a v1.31 from v1.31.6 on, or remove [kata]",
        );
    }
    shape::hidden(reader, text);
    let is_complete = topology.is_none_or(|topology| server_count(reader, file, topology));
    if let (Some(k3s), Some(network_of_vip)) = (&k3s, file.k3s.registration.as_ref())
        && let Registration::Vip(vip) = k3s.registration
        && machines.iter().any(|machine| machine.address.is_some_and(|cidr| cidr.address == vip))
    {
        reader.fault(
            network_of_vip,
            format!("the virtual address {vip} is a machine's own address"),
            "choose a free address on the same network",
        );
    }
    if let (Some(k3s), Some(key)) = (&k3s, file.k3s.move_vip.as_ref().filter(|on| *on.get_ref())) {
        read_network::moved_vip(reader, key, k3s.registration.vip(), &network, &machines, is_complete);
    }
    match (name, topology, provisioner, k3s) {
        (Some(name), Some(topology), Some(provisioner), Some(k3s)) if reader.faults.is_empty() => {
            Ok(Config {
                text: text.into(),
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
                held_identities: Vec::new(),
                unusable: std::mem::take(&mut reader.unusable),
                warnings: std::mem::take(&mut reader.warnings),
            })
        }
        _ => {
            let mut faults = std::mem::take(&mut reader.faults);
            faults.extend(reader.unusable.drain(..).map(|unusable| unusable.fault));
            faults.sort_by_key(|fault| fault.span.start);
            Err(faults)
        }
    }
}

fn provisioner(reader: &mut Reader<'_>, written: &wire::Provisioner) -> Option<ProvisionerConfig> {
    let interface = written.interface.get_ref();
    // The kernel's rule (dev_valid_name): up to 15 bytes, no slash, no white space, neither `.` nor `..`.
    let valid = (1..=15).contains(&interface.len())
        && !interface.contains(|c: char| c == '/' || c == ':' || c.is_whitespace())
        && interface != "."
        && interface != "..";
    if !valid {
        reader.fault(
            &written.interface,
            format!("`{interface}` is not a valid network interface name"),
            "use the interface that the machines boot from, as `ip link` shows it",
        );
    }
    let dhcp = reader.word_or(&written.dhcp, "dhcp mode", Dhcp::WORDS, Dhcp::Proxy)?;
    let clock = reader.word_or(&written.clock, "value for `clock`", Clock::WORDS, Clock::Ntp)?;
    if let Some(taken) = written.api_port.as_ref().filter(|port| [0, 80].contains(port.get_ref())) {
        let what = format!("`api_port` cannot be {}", taken.get_ref());
        reader.fault(
            taken,
            what,
            "0 is not a valid port, and 80 serves boot files; omit the key to use 7480",
        );
    }
    let api_port = written.api_port.as_ref().map_or(muster_protocol::beacon::PORT, |port| *port.get_ref());
    if let Some(taken) = written.http_port.as_ref().filter(|port| [0, api_port].contains(port.get_ref())) {
        let what = format!("`http_port` cannot be {}", taken.get_ref());
        reader.fault(taken, what, "use neither 0 nor `api_port`; omit the key to let Muster choose");
    }
    Some(ProvisionerConfig {
        interface: interface.clone(),
        dhcp,
        user: written.user.as_ref().map(|user| user.get_ref().clone()),
        api_port,
        http_port: written.http_port.as_ref().map(|port| *port.get_ref()),
        clock,
    })
}

fn k3s(reader: &mut Reader<'_>, written: &wire::K3s) -> Option<K3sConfig> {
    let version = written.version.get_ref();
    if !k3s_version(version) {
        reader.fault(
            &written.version,
            format!("`{version}` is not a k3s version"),
            "use the name of a k3s release, such as v1.36.6+k3s1",
        );
    }
    let registration = match &written.registration {
        None => Registration::Hosts,
        Some(text) => registration(reader, text)?,
    };
    let at_once = written.workers_at_once.as_ref().map_or(1, |number| *number.get_ref());
    if let Some(zero) = written.workers_at_once.as_ref().filter(|_| at_once == 0) {
        reader.fault(
            zero,
            "no worker could be upgraded",
            "omit `workers_at_once` to upgrade one worker at a time",
        );
    }
    let extra = read_extra::extra(reader, &written.extra);
    let move_vip = written.move_vip.as_ref().is_some_and(|on| *on.get_ref());
    Some(K3sConfig {
        version: version.clone(),
        registration,
        move_vip,
        fast_failover: written.fast_failover.as_ref().is_some_and(|on| *on.get_ref()),
        workers_at_once: at_once.into(),
        extra,
        files: read_node::files(reader, &written.files),
    })
}

fn k3s_version(text: &str) -> bool {
    let Some((core, build)) = text.strip_prefix('v').and_then(|rest| rest.split_once('+')) else {
        return false;
    };
    let number = |part: &str| !part.is_empty() && part.len() <= 4 && part.bytes().all(|c| c.is_ascii_digit());
    let core = core.split_once('-').map_or(core, |(core, _)| core);
    core.split('.').count() == 3
        && core.split('.').all(number)
        && build
            .strip_prefix("k3s")
            .is_some_and(|rest| !rest.is_empty() && rest.bytes().all(|c| c.is_ascii_alphanumeric()))
}

/// As of February 2025. Older ones read another template for containerd (k3s docs: Advanced options).
fn has_containerd_2(k3s: &K3sConfig) -> bool {
    k3s.is_at_least(&[1, 32, 2]) || k3s.is_at_least(&[1, 31, 6]) && !k3s.is_at_least(&[1, 32])
}

fn registration(reader: &mut Reader<'_>, text: &Spanned<String>) -> Option<Registration> {
    const HINT: &str = "write `hosts`, `dns:NAME` or `vip:ADDRESS`";
    match text.get_ref().split_once(':') {
        None if text.get_ref() == "hosts" => Some(Registration::Hosts),
        Some(("dns", name))
            if !name.is_empty() && name.split('.').all(|label| label.parse::<NodeName>().is_ok()) =>
        {
            Some(Registration::Dns(name.into()))
        }
        Some(("vip", address)) if address.parse::<Ipv4Addr>().is_ok() => {
            address.parse().ok().map(Registration::Vip)
        }
        _ => {
            reader.fault(text, format!("`{}` is not a valid value for `registration`", text.get_ref()), HINT);
            None
        }
    }
}

fn kata(reader: &mut Reader<'_>, written: &wire::Kata) -> Option<KataConfig> {
    let version = written.version.get_ref();
    // It becomes the name of a directory on the nodes.
    if version.is_empty()
        || !version.bytes().all(|c| c.is_ascii_alphanumeric() || b".-+".contains(&c))
        || version.contains("..")
    {
        reader.fault(&written.version, format!("`{version}` is not a Kata version"), "write it as 4.1.0");
    } else if !Kata::is_supported(version) {
        let hint = "use a newer release, such as 4.1.0, then run muster fetch";
        reader.cannot_work(
            &written.version,
            ("kata.version", version),
            "Muster needs Kata 4.0.0 or newer",
            hint,
        );
    }
    let settings = read_kata::settings(reader, written);
    let require = reader.word_or(&written.require, "requirement", KataRequire::WORDS, KataRequire::Kvm)?;
    let mut sha256 = Vec::new();
    for (arch, text) in &written.sha256 {
        let Ok(arch) = arch.parse::<Arch>() else {
            let known: Vec<&str> = Arch::ALL.iter().map(|arch| arch.word()).collect();
            reader.fault(text, format!("`{arch}` is not a known architecture"), did_you_mean(arch, &known));
            continue;
        };
        let hint = "64 hexadecimal digits, as `sha256sum FILE` prints them";
        sha256.extend(reader.parse(text, hint).map(|digest| (arch, digest)));
    }
    Some(KataConfig { version: version.clone(), require, sha256, settings })
}

fn hardware(reader: &mut Reader<'_>, line: &wire::Hardware) -> Option<DmiRule> {
    Some(DmiRule {
        class: reader.word(&line.class, "class", Class::WORDS)?,
        vendor: line.vendor.get_ref().clone(),
        product: line.product.as_ref().map_or_else(String::new, |product| product.get_ref().clone()),
    })
}

/// Returns whether there are enough servers. Too few are no mistake in the file: they are declared one by one, and only the
/// provisioner knows whether the cluster exists.
fn server_count(reader: &mut Reader<'_>, file: &wire::File, topology: Topology) -> bool {
    let servers = file.machine.iter().filter(|machine| machine.role.get_ref() == Role::Server.word()).count();
    let at = file.cluster.topology.as_ref().unwrap_or(&file.cluster.name);
    match topology {
        Topology::Ha if servers > 3 && servers != 5 => reader.fault(
            at,
            format!("topology `ha` needs 3 or 5 servers, not {servers}"),
            "etcd needs an odd number of members; give 3 or 5 machines `role = \"server\"`, or write topology = \"single\"",
        ),
        Topology::Single if servers > 1 => reader.fault(
            at,
            format!("topology `single` needs one server, not {servers}"),
            "give one machine `role = \"server\"`, or write topology = \"ha\" with 3 or 5 servers; muster cluster grow adds two to a running cluster",
        ),
        Topology::Ha | Topology::Single => {}
    }
    servers >= topology.fewest_servers()
}
