//! Checks the `[[machine]]` entries, and adds the defaults of their class, such as the taint of GPU hosts.

use super::checked::{
    DiskBus, DiskRule, GPU_TAINT, Install, MachineConfig, NetworkConfig, Os, Quirk, Replace,
};
use super::reader::Reader;
use super::wire;
use super::{read_data_disks, read_node};
use muster_protocol::class::Class;
use muster_protocol::ids::{Cidr, Mac, NodeName, Role};
use muster_protocol::k3s::taints::is_kubernetes_own;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use toml::Spanned;

pub(super) fn machines(
    reader: &mut Reader<'_>,
    written: &[wire::Machine],
    network: &NetworkConfig,
    kata: bool,
) -> Vec<MachineConfig> {
    let mut taken = Taken::default();
    let mut machines: Vec<_> =
        written.iter().filter_map(|machine| one(reader, machine, network, kata, &mut taken)).collect();
    read_data_disks::add(reader, written, &mut machines);
    machines
}

/// Values that only one machine may have, and which machine has them.
#[derive(Default)]
struct Taken {
    names: BTreeSet<NodeName>,
    macs: BTreeMap<Mac, String>,
    addresses: BTreeMap<Ipv4Addr, String>,
    serials: BTreeMap<String, String>,
}

fn one(
    reader: &mut Reader<'_>,
    written: &wire::Machine,
    network: &NetworkConfig,
    kata: bool,
    taken: &mut Taken,
) -> Option<MachineConfig> {
    let name = reader.parse::<NodeName>(&written.name, "names become host names and k3s node names");
    if let Some(name) = &name
        && !taken.names.insert(name.clone())
    {
        reader.fault(
            &written.name,
            format!("the machine `{name}` is declared twice"),
            "machine names must be unique",
        );
    }
    let owner = written.name.get_ref();
    let class = reader.word(&written.class, "class", Class::WORDS);
    let role = reader.word(&written.role, "role", Role::WORDS);
    let macs = macs(reader, &written.mac, owner, taken);
    let address = written.address.as_ref().and_then(|text| address(reader, text, owner, network, taken));
    if role == Some(Role::Server) && written.address.is_none() {
        reader.fault(
            &written.role,
            format!("server `{owner}` has no address"),
            "servers need a static address, such as address = \"10.77.0.11/24\": etcd identifies its members by address",
        );
    }
    let serial = written.serial.as_ref().map(|text| text.get_ref().trim().to_string());
    if let (Some(serial), Some(text)) = (&serial, &written.serial)
        && let Some(other) = taken.serials.insert(serial.clone(), owner.clone())
    {
        reader.fault(
            text,
            format!("serial `{serial}` is also used by `{other}`"),
            "omit `serial` if the firmware reports a placeholder",
        );
    }
    let class = class?;
    let default_os = default_os(class, written.install.as_ref().map(|text| text.get_ref().as_str()));
    let os = reader.word_or(&written.os, "value for `os`", Os::WORDS, default_os);
    let install = reader.word_or(&written.install, "value for `install`", Install::WORDS, Install::Manual);
    if let (Some(text), Some(Install::Auto), Some(Os::Keep)) = (&written.install, install, os) {
        reader.fault(
            text,
            format!("`{owner}` keeps its own OS, so nothing can be installed on it"),
            "remove `install`, or write os = \"muster\"",
        );
    }
    let replace = reader.word_or(&written.replace, "value for `replace`", Replace::WORDS, Replace::Manual);
    if let (Some(text), Some(Replace::Auto), Some(Role::Server)) = (&written.replace, replace, role) {
        reader.fault(
            text,
            format!("`{owner}` is a server, and servers are never replaced automatically"),
            "remove `replace`; `muster status` shows the command when it is needed",
        );
    }
    let disk = match &written.disk {
        Some(text) => disk(reader, text),
        None => Some(DiskRule::Only),
    };
    let sandbox = sandbox(reader, written, class, kata);
    let labels = labels(reader, &written.labels);
    let taints = match &written.taints {
        Some(list) => taints(reader, list),
        None if class == Class::RtxHost => vec![GPU_TAINT.to_string()],
        None => Vec::new(),
    };
    let node = read_node::node(reader, &written.sysctls, &written.modules);
    let free_memory_mib = match &written.free_memory {
        Some(text) => free_memory(reader, text),
        None if class == Class::DgxSpark => Some(SPARK_FREE_MIB),
        None => Some(0),
    };
    let quirks = written.quirks.iter().filter_map(|text| reader.word(text, "quirk", Quirk::WORDS)).collect();
    Some(MachineConfig {
        name: name?,
        class,
        role: role?,
        macs,
        serial,
        address,
        disk: disk?,
        data_disks: Vec::new(),
        install: install?,
        replace: replace?,
        os: os?,
        sandbox,
        labels,
        taints,
        node,
        free_memory_mib: free_memory_mib?,
        quirks,
    })
}

/// CPU and GPU of a DGX Spark share one memory, and some Sparks hang when it is full.
const SPARK_FREE_MIB: u64 = 4 << 10;

/// A size as Kubernetes writes it, in MiB.
fn free_memory(reader: &mut Reader<'_>, text: &Spanned<String>) -> Option<u64> {
    let written = text.get_ref().trim();
    let size = match written.split_at_checked(written.len().saturating_sub(2)) {
        _ if written == "0" => Some(0),
        Some((number, "Mi")) => number.parse::<u64>().ok(),
        Some((number, "Gi")) => number.parse::<u64>().ok().and_then(|gib| gib.checked_mul(1 << 10)),
        _ => None,
    };
    // Below the smallest one, the kubelet could not act in time. Above the largest one, no machine would have pods.
    let size = size.filter(|mib| *mib == 0 || (100..=1 << 20).contains(mib));
    if size.is_none() {
        reader.fault(
            text,
            format!("`{written}` is not a valid amount of memory to reserve"),
            "write it as \"4Gi\" or \"500Mi\", at least \"100Mi\"; \"0\" leaves it to k3s",
        );
    }
    size
}

/// GPU machines come with their own system and a working driver, and keep them.
pub fn default_os(class: Class, install: Option<&str>) -> Os {
    match class {
        Class::DgxSpark => Os::Keep,
        // A file of Muster's first release has no `os`. There, this key means that the machine is installed.
        Class::RtxHost if install == Some(Install::Auto.word()) => Os::Muster,
        Class::RtxHost => Os::Keep,
        Class::MiniPc | Class::Generic => Os::Muster,
    }
}

fn macs(
    reader: &mut Reader<'_>,
    list: &Spanned<Vec<Spanned<String>>>,
    owner: &str,
    taken: &mut Taken,
) -> Vec<Mac> {
    if list.get_ref().is_empty() {
        reader.fault(
            list,
            format!("`{owner}` has no MAC address"),
            "muster identifies a machine by its MAC address; look on its label or in the firmware's network menu",
        );
    }
    let mut macs = Vec::new();
    for text in list.get_ref() {
        let Some(mac) = reader.parse::<Mac>(text, "six pairs of hexadecimal digits") else { continue };
        // The lowest bit of the first byte marks a group address (IEEE 802). No machine sends from one.
        if mac.0[0] & 1 == 1 || mac.0 == [0; 6] {
            reader.fault(
                text,
                format!("{mac} is not a unicast MAC address"),
                "multicast and all-zero addresses cannot identify a machine",
            );
        } else if let Some(other) = taken.macs.insert(mac, owner.to_string()) {
            reader.fault(
                text,
                format!("{mac} is also an address of `{other}`"),
                "MAC addresses must be unique",
            );
        } else {
            macs.push(mac);
        }
    }
    macs
}

fn address(
    reader: &mut Reader<'_>,
    text: &Spanned<String>,
    owner: &str,
    network: &NetworkConfig,
    taken: &mut Taken,
) -> Option<Cidr> {
    let cidr = reader.parse::<Cidr>(text, "write an address with a prefix length from 8 to 30")?;
    let host_bits = u32::MAX >> cidr.prefix;
    let host = u32::from(cidr.address) & host_bits;
    if host == 0 || host == host_bits {
        reader.fault(
            text,
            format!("{} is the network or broadcast address", cidr.address),
            "choose a host address",
        );
    }
    if let Some(gateway) = network.gateway {
        if gateway == cidr.address {
            reader.fault(text, format!("{gateway} is the gateway's address"), "choose a free address");
        } else if !cidr.contains(gateway) {
            reader.fault(
                text,
                format!("the gateway {gateway} is not on the network {cidr}"),
                "the machine could not reach it: correct the prefix length or [network] gateway",
            );
        }
    }
    if let Some(other) = taken.addresses.insert(cidr.address, owner.to_string()) {
        reader.fault(
            text,
            format!("{} is also the address of `{other}`", cidr.address),
            "addresses must be unique",
        );
    }
    Some(cidr)
}

fn disk(reader: &mut Reader<'_>, text: &Spanned<String>) -> Option<DiskRule> {
    match text.get_ref().split_once(':') {
        None if text.get_ref() == "smallest" => return Some(DiskRule::Smallest),
        None if text.get_ref() == "largest" => return Some(DiskRule::Largest),
        Some(("serial", serial)) if !serial.is_empty() => return Some(DiskRule::Serial(serial.into())),
        Some(("wwn", wwn)) if !wwn.is_empty() => return Some(DiskRule::Wwn(wwn.into())),
        Some(("bus", bus)) => {
            if let Ok(bus) = bus.parse::<DiskBus>() {
                return Some(DiskRule::Bus(bus));
            }
        }
        _ => {}
    }
    reader.fault(
        text,
        format!("`{}` is not a valid disk selector", text.get_ref()),
        "write serial:X, wwn:X, smallest, largest, or bus:nvme, bus:sata, bus:virtio, bus:mmc",
    );
    None
}

fn sandbox(reader: &mut Reader<'_>, written: &wire::Machine, class: Class, kata: bool) -> bool {
    let owner = written.name.get_ref();
    match (&written.sandbox, class) {
        (Some(flag), Class::RtxHost) if *flag.get_ref() => {
            reader.fault(
                flag,
                format!("`{owner}` is an rtx-host: it runs GPU workloads, not sandboxes"),
                "leave `sandbox` out",
            );
            false
        }
        (Some(flag), _) if *flag.get_ref() && !kata => {
            reader.fault(
                flag,
                format!("`{owner}` runs sandboxes, but there is no [kata] section"),
                "add [kata] with its version, or write sandbox = false",
            );
            false
        }
        (Some(flag), _) => *flag.get_ref(),
        (None, Class::MiniPc | Class::DgxSpark) => kata,
        (None, Class::RtxHost | Class::Generic) => false,
    }
}

fn labels(reader: &mut Reader<'_>, written: &BTreeMap<String, Spanned<String>>) -> Vec<(String, String)> {
    let mut labels = Vec::new();
    for (key, value) in written {
        if !qualified(key) || !(value.get_ref().is_empty() || label_word(value.get_ref())) {
            reader.fault(
                value,
                format!("`{key} = {}` is not a Kubernetes label", value.get_ref()),
                "key: [domain/]name, value: up to 63 of A-Z a-z 0-9 . _ -",
            );
        } else {
            labels.push((key.clone(), value.get_ref().clone()));
        }
    }
    labels
}

/// The kubelet does not start with two taints of the same key and effect, so only the first one counts.
fn taints(reader: &mut Reader<'_>, written: &[Spanned<String>]) -> Vec<String> {
    fn key_and_effect(taint: &str) -> (Option<&str>, Option<&str>) {
        (taint.split(['=', ':']).next(), taint.rsplit(':').next())
    }
    let mut taints: Vec<String> = Vec::new();
    for text in written {
        let Some(value) = taint(reader, text) else { continue };
        let Some(first) = taints.iter().find(|first| key_and_effect(first) == key_and_effect(&value)) else {
            taints.push(value);
            continue;
        };
        let what = format!("the taint `{first}` has the same key and effect");
        let hint = "keep one of them; the kubelet does not start with both";
        reader.leave_out(text, ("machine.taints", &value), what, hint);
    }
    taints
}

fn taint(reader: &mut Reader<'_>, text: &Spanned<String>) -> Option<String> {
    let parts = text.get_ref().rsplit_once(':');
    let effect =
        parts.is_some_and(|(_, effect)| ["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect));
    let pair = parts.map(|(pair, _)| pair.split_once('=').unwrap_or((pair, "")));
    let pair = pair.filter(|(key, value)| qualified(key) && (value.is_empty() || label_word(value)));
    if let Some((key, _)) = pair.filter(|_| effect) {
        if !is_kubernetes_own(key) {
            return Some(text.get_ref().clone());
        }
        let what = format!("Kubernetes sets and removes the taint `{key}` automatically");
        let hint = "remove it; `kubectl cordon NODE` keeps new pods away";
        reader.leave_out(text, ("machine.taints", text.get_ref()), what, hint);
        return None;
    }
    reader.fault(
        text,
        format!("`{}` is not a taint", text.get_ref()),
        "write key=value:Effect with the effect NoSchedule, PreferNoSchedule or NoExecute",
    );
    None
}

/// Kubernetes' qualified name: an optional DNS domain, a slash, a label word.
fn qualified(key: &str) -> bool {
    let (domain, name) = key.split_once('/').map_or((None, key), |(domain, name)| (Some(domain), name));
    domain.is_none_or(|domain| domain.len() <= 253 && is_domain(domain)) && label_word(name)
}

/// DNS labels in lower case, with dots between them.
pub(super) fn is_domain(text: &str) -> bool {
    text.split('.').all(|label| {
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-')
    })
}

fn label_word(text: &str) -> bool {
    let edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    text.len() <= 63
        && edge(text.chars().next())
        && edge(text.chars().last())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}
