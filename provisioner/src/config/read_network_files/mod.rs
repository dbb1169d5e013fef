//! Checks `network_files` of `[node]` and of the machines.
//!
//! It refuses what a node's trial cannot find: secrets, and files that take over the boot port or the pods' interfaces.
//! systemd-networkd judges all other keys on the node.

use super::checked::{MachineConfig, Os};
use super::reader::Reader;
use super::wire;
use muster_protocol::ids::Mac;
use muster_protocol::names::is_plain_name;
use muster_protocol::networkd::{Assignments, BOOT_PORT_FILE, NetworkFileKind, NetworkFiles};
use std::collections::BTreeMap;
use toml::Spanned;

/// The limits for one table. A node's manifest carries two.
const MAX_BYTES: usize = 16 << 10;
const MAX_FILES: usize = 32;
/// A smaller MTU on the boot port is a typing error, which a trial with packets of that size would pass.
const MIN_MTU: u32 = 1280;
/// The keys of systemd.netdev(5) for WireGuard and MACsec. Each has a variant that names a file.
const SECRET_KEYS: [&str; 3] = ["PrivateKey", "PresharedKey", "Key"];
/// Interfaces of the kernel and of k3s begin with these.
const RESERVED_PREFIXES: [&str; 4] = ["cni", "flannel", "kube-", "veth"];

struct FileMistake {
    what: String,
    hint: String,
}

fn refuse(what: impl ToString, hint: impl ToString) -> Result<(), FileMistake> {
    Err(FileMistake { what: what.to_string(), hint: hint.to_string() })
}

/// Fills in each machine's own files, and returns those for all nodes.
pub(super) fn read_network_files(
    reader: &mut Reader<'_>,
    file: &wire::File,
    machines: &mut [MachineConfig],
) -> NetworkFiles {
    for written in file.machine.iter().filter(|written| !written.network_files.is_empty()) {
        if let Some(machine) = machines.iter_mut().find(|it| it.name.as_str() == written.name.get_ref()) {
            machine.node.network_files = read_table(reader, &written.network_files, &machine.macs);
        }
    }
    let installed = machines.iter().filter(|machine| machine.os == Os::Muster);
    let boot_ports: Vec<Mac> = installed.flat_map(|machine| machine.macs.clone()).collect();
    read_table(reader, &file.node.network_files, &boot_ports)
}

fn read_table(
    reader: &mut Reader<'_>,
    table: &BTreeMap<String, Spanned<String>>,
    boot_ports: &[Mac],
) -> NetworkFiles {
    let mut files = NetworkFiles::new();
    let mut bytes = 0;
    for (name, written) in table {
        // systemd also ends a line at a carriage return. Saving cluster.toml on Windows must not start a rollout.
        let text = written.get_ref().replace("\r\n", "\n").replace('\r', "\n");
        bytes += text.len();
        if bytes > MAX_BYTES || files.len() == MAX_FILES {
            let what = format!(
                "with `{name}`, `network_files` exceeds {MAX_FILES} files or {} KiB",
                MAX_BYTES >> 10
            );
            reader.fault(written, what, "remove comments, or move files to the machines that need them");
            break;
        }
        if let Err(FileMistake { what, hint }) = check_file(name, &text, boot_ports) {
            reader.fault(written, format!("the network file `{name}`: {what}"), hint);
        }
        check_name_key(reader, name, written, &text);
        files.insert(name.clone(), text);
    }
    files
}

/// systemd ignores a key that belongs to the other kind of file, so the file matches more than it seems to.
fn check_name_key(reader: &mut Reader<'_>, name: &str, written: &Spanned<String>, text: &str) {
    let (wrong, right) =
        if name.ends_with(".link") { ("Name", "OriginalName") } else { ("OriginalName", "Name") };
    if Assignments::parse(text).is_ok_and(|file| file.last_value("Match", wrong).is_some()) {
        let what = format!(
            "the network file `{name}` cannot match by `{wrong}`, so it may apply to the pods' interfaces"
        );
        reader.cannot_work(written, ("network_files", name), what, format!("write `{right}` in its [Match]"));
    }
}

fn check_file(name: &str, text: &str, boot_ports: &[Mac]) -> Result<(), FileMistake> {
    check_secrets(text)?;
    match (NetworkFileKind::of_name(name), Assignments::parse(text)) {
        (Err(why), _) => refuse(why, "use a name such as \"20-storage.network\""),
        (_, Err(why)) => refuse(why, "write the file's contents between two lines of '''"),
        (Ok(NetworkFileKind::BootPortDropIn), Ok(file)) => check_drop_in(&file),
        (Ok(NetworkFileKind::Netdev), Ok(file)) => check_netdev(&file),
        (Ok(NetworkFileKind::Network), Ok(file)) => check_network(&file, boot_ports),
        (Ok(NetworkFileKind::Link), Ok(file)) => check_link(&file, boot_ports),
    }
}

/// A secret is just as readable in a comment, or under a key that systemd ignores because of its letter case.
fn check_secrets(text: &str) -> Result<(), FileMistake> {
    if text.contains("PRIVATE KEY") {
        return refuse("it contains a private key, and anyone on the LAN can read these files", "remove it");
    }
    let mut section = "";
    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            section = line;
        }
        // The words in front of each `=`.
        for word in line
            .rsplit('=')
            .skip(1)
            .filter_map(|before| before.trim_end().rsplit([' ', '\t', '#', ';']).next())
        {
            let secret = SECRET_KEYS.into_iter().find(|key| key.eq_ignore_ascii_case(word));
            // A tunnel's key is an identifier that every packet carries.
            if let Some(key) = secret.filter(|key| (section, *key) != ("[Tunnel]", "Key")) {
                return refuse(
                    format!("`{key}` is a secret, and anyone on the LAN can read these files"),
                    format!("put it into a file below /var/lib on the node, and name that with `{key}File`"),
                );
            }
        }
    }
    Ok(())
}

fn check_drop_in(file: &Assignments) -> Result<(), FileMistake> {
    for assignment in &file.0 {
        let key = assignment.key.as_str();
        if assignment.section == "Match"
            || ["Bond", "Bridge", "VRF", "BatmanAdvanced", "Unmanaged"].contains(&key)
            || assignment.section == "Link" && key == "MACAddress"
        {
            return refuse(
                format!("`{key}` would take the boot port away from Muster"),
                "the boot port stays untagged and unbonded; add VLANs on top of it, and bond or bridge other NICs",
            );
        }
    }
    match file.last_value("Link", "MTUBytes").and_then(|mtu| mtu.parse::<u32>().ok()) {
        Some(mtu) if mtu < MIN_MTU => refuse(
            format!("an MTU of {mtu} is too small for the boot port"),
            format!("use at least {MIN_MTU}"),
        ),
        Some(_) | None => Ok(()),
    }
}

/// The agent deletes the interface when its file is removed, so the name must not be somebody else's.
fn check_netdev(file: &Assignments) -> Result<(), FileMistake> {
    const HINT: &str = "write for example Name=storage and Kind=vlan";
    let Some(name) = file.last_value("NetDev", "Kind").and(file.last_value("NetDev", "Name")) else {
        return refuse("[NetDev] needs `Name` and `Kind`", HINT);
    };
    let is_nic_or_index = name.trim_start_matches("eth").parse::<u32>().is_ok();
    if name.len() > 15 || !is_plain_name(name) {
        refuse("an interface name has at most 15 letters, digits, `-`, `_` or `.`", HINT)
    } else if is_nic_or_index || name == "lo" || RESERVED_PREFIXES.iter().any(|it| name.starts_with(it)) {
        refuse(format!("the kernel or k3s uses the name `{name}`"), HINT)
    } else {
        Ok(())
    }
}

fn check_network(file: &Assignments, boot_ports: &[Mac]) -> Result<(), FileMistake> {
    check_match_is_narrow(file)?;
    // A VLAN has the MAC address of its port.
    let is_stacked = match_words(file, &["Kind", "Type"]).contains(&"vlan");
    match find_boot_port(file, boot_ports).filter(|_| !is_stacked) {
        Some(mac) => refuse(
            format!("it matches {mac}, which `mac` declares as a boot port"),
            format!(
                "change the boot port with \"{BOOT_PORT_FILE}.d/NAME.conf\"; remove any other NIC from `mac`"
            ),
        ),
        None => Ok(()),
    }
}

fn check_link(file: &Assignments, boot_ports: &[Mac]) -> Result<(), FileMistake> {
    check_match_is_narrow(file)?;
    let may_match_boot_port =
        match_words(file, &MAC_KEYS).is_empty() || find_boot_port(file, boot_ports).is_some();
    let mut identity_keys = ["Name", "NamePolicy", "MACAddress", "MACAddressPolicy"].into_iter();
    match identity_keys.find(|key| file.last_value("Link", key).is_some_and(|value| value != "none")) {
        Some(key) if may_match_boot_port => refuse(
            format!("`{key}` could change the name or MAC address of the boot port"),
            "remove it, or match another NIC by its PermanentMACAddress",
        ),
        Some(_) | None => Ok(()),
    }
}

/// Pods lose their network if systemd configures their interfaces, and the node still looks ready.
fn check_match_is_narrow(file: &Assignments) -> Result<(), FileMistake> {
    let excludes_pods = |key: &str| {
        let words = match_words(file, &[key]);
        let is_wide = |word: &&str| {
            let stem = word.split(['*', '?', '[']).next().unwrap_or_default();
            let is_reserved = |it: &&str| word.starts_with(it) || stem != *word && it.starts_with(stem);
            word.starts_with('!')
                || ["ether", "bridge", "vxlan"].contains(word)
                || RESERVED_PREFIXES.iter().any(is_reserved)
        };
        key == "Kind" && words == ["!*"] || !words.is_empty() && !words.iter().any(is_wide)
    };
    let keys = ["Name", "OriginalName", "Path", "Driver", "Type", "Kind", "Property"];
    if keys.into_iter().chain(MAC_KEYS).any(excludes_pods) {
        return Ok(());
    }
    refuse(
        "its [Match] is missing, or includes the pods' interfaces",
        "match one interface by its name or MAC address",
    )
}

const MAC_KEYS: [&str; 2] = ["MACAddress", "PermanentMACAddress"];

fn find_boot_port(file: &Assignments, boot_ports: &[Mac]) -> Option<Mac> {
    let digits = |text: &str| text.replace([':', '-', '.'], "").to_ascii_lowercase();
    let matched: Vec<String> = match_words(file, &MAC_KEYS).into_iter().map(digits).collect();
    boot_ports.iter().copied().find(|mac| matched.contains(&digits(&mac.to_string())))
}

pub(super) fn match_words<'a>(file: &'a Assignments, keys: &[&str]) -> Vec<&'a str> {
    let assignments = file.0.iter().filter(|it| it.section == "Match" && keys.contains(&it.key.as_str()));
    assignments.flat_map(|it| it.value.split_whitespace()).collect()
}

#[cfg(test)]
mod tests;
