//! Checks the sysctls and kernel modules of `[node]` and of a `[[machine]]`, and the files of `[k3s.files]`.

use super::checked::NodeConfig;
use super::reader::Reader;
use muster_protocol::names::is_plain_name;
use muster_protocol::settings::{FILES, sysctl_path};
use std::collections::BTreeMap;
use toml::{Spanned, Value};

/// The kubelet sets these at each start. With `protect-kernel-defaults`, it exits if they differ (Kubernetes:
/// pkg/kubelet/cm/container_manager_linux.go).
pub const KUBELET_SYSCTLS: [(&str, &str); 6] = [
    ("kernel.keys.root_maxbytes", "25000000"),
    ("kernel.keys.root_maxkeys", "1000000"),
    ("kernel.panic", "10"),
    ("kernel.panic_on_oops", "1"),
    ("vm.overcommit_memory", "1"),
    ("vm.panic_on_oom", "0"),
];

/// Other values cut pods off from the network, or keep k3s from loading its modules.
const K3S_SYSCTLS: [(&str, &str); 5] = [
    ("kernel.modules_disabled", "0"),
    ("net.bridge.bridge-nf-call-iptables", "1"),
    ("net.ipv4.conf.all.forwarding", "1"),
    ("net.ipv4.conf.default.forwarding", "1"),
    ("net.ipv4.ip_forward", "1"),
];

/// Every manifest carries all files.
const MAX_FILE_BYTES: usize = 64 << 10;

pub(super) fn node(
    reader: &mut Reader<'_>,
    sysctls: &BTreeMap<String, Spanned<Value>>,
    modules: &[Spanned<String>],
) -> NodeConfig {
    let mut node = NodeConfig::default();
    for (name, written) in sysctls {
        match sysctl(name, written.get_ref()) {
            Ok(value) => drop(node.sysctls.insert(name.clone(), value)),
            Err((what, hint)) => reader.fault(written, what, hint),
        }
    }
    for written in modules {
        let name = written.get_ref();
        if !is_plain_name(name) || name.contains('.') {
            let hint = "write it as `lsmod` shows it, without parameters: \"nbd\"";
            reader.fault(written, format!("`{name}` is not a valid kernel module name"), hint);
        } else if !node.modules.contains(name) {
            node.modules.push(name.clone());
        }
    }
    node
}

/// The value as the kernel takes it, or the mistake and a hint.
fn sysctl(name: &str, written: &Value) -> Result<String, (String, &'static str)> {
    const FORM: &str = "write the name in quotes, as `sysctl -a` shows it: \"vm.max_map_count\" = 262144";
    if sysctl_path(name).is_none() || written.is_table() {
        return Err((format!("`{name}` is not a valid sysctl name"), FORM));
    }
    let is_line = |text: &str| text.len() <= 1024 && text.bytes().all(|c| matches!(c, b'\t' | b' '..=b'~'));
    let value = match written {
        Value::Integer(number) => number.to_string(),
        Value::String(text) if is_line(text) && !text.trim().is_empty() => text.trim().to_owned(),
        _ => {
            let hint = "write a whole number, or one line of text such as \"4096 131072 6291456\"";
            return Err((format!("the sysctl `{name}` cannot have this value"), hint));
        }
    };
    let other = |needed: &[(&str, &'static str)]| {
        needed.iter().find(|(known, right)| *known == name && *right != value).map(|(_, right)| *right)
    };
    let limit = name.strip_prefix("user.max_").and_then(|rest| rest.strip_suffix("_namespaces"));
    let is_for_pods = limit.is_some_and(|kind| !["user", "time"].contains(&kind));
    let why = if let Some(right) = other(&KUBELET_SYSCTLS) {
        format!("the kubelet sets `{name}` to {right}, or exits with `protect-kernel-defaults`")
    } else if let Some(right) = other(&K3S_SYSCTLS) {
        format!("k3s needs `{name}` to be {right}")
    } else if is_for_pods && !value.parse::<u64>().is_ok_and(|most| most > 0) {
        format!("no pod starts with `{name}` = {value}")
    } else if ["kernel.hostname", "vm.drop_caches", "vm.compact_memory"].contains(&name) {
        format!("`{name}` is not a persistent setting")
    } else {
        return Ok(value);
    };
    Err((why, "remove it from `sysctls`"))
}

pub(super) fn files(
    reader: &mut Reader<'_>,
    written: &BTreeMap<String, Spanned<String>>,
) -> BTreeMap<String, String> {
    let mut bytes = 0;
    for (name, text) in written {
        bytes += text.get_ref().len();
        if !is_plain_name(name) {
            let hint = format!("write a name such as \"audit.yaml\"; nodes have the file in {FILES}");
            reader.fault(text, format!("`{name}` is not a plain file name"), hint);
        } else if text.get_ref().contains("PRIVATE KEY-----") {
            let what = format!("`{name}` contains a private key, and anyone on the LAN can read these files");
            reader.fault(text, what, "copy it to /etc/rancher/k3s on each node yourself");
        } else if bytes > MAX_FILE_BYTES {
            let what = format!("with `{name}`, the files exceed {} KiB", MAX_FILE_BYTES >> 10);
            reader.fault(text, what, "remove comments, or files that no option refers to");
        }
    }
    written.iter().map(|(name, text)| (name.clone(), text.get_ref().clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse;

    const SOUND: &str = include_str!("../../tests/fixtures/config/sound.toml");

    #[test]
    fn settings_that_cannot_work_or_are_no_plain_values_are_refused() {
        let large = format!("[k3s.files]\na = \"{}\"", "x".repeat(MAX_FILE_BYTES + 1));
        for (added, said) in [
            ("sysctls = { \"vm.max_map_count\" = 262144, \"kernel.panic\" = 10 }\nmodules = [\"nbd\"]", ""),
            ("[node.sysctls]\n\"net.ipv4.tcp_rmem\" = \"4096 131072 6291456\"", ""),
            ("[node]\nsysctls = { vm.max_map_count = 1 }", "write the name in quotes"),
            ("[node.sysctls]\nvm.max_map_count = 1", "write the name in quotes"),
            ("sysctls = { \"vm.//.x\" = 1 }", "not a valid sysctl name"),
            ("sysctls = { \"vm.swappiness\" = \"1\\n2\" }", "cannot have this value"),
            ("sysctls = { \"vm.swappiness\" = true }", "cannot have this value"),
            ("sysctls = { \"kernel.panic\" = 30 }", "protect-kernel-defaults"),
            ("[node]\nsysctls = { \"net.ipv4.ip_forward\" = 0 }", "k3s needs"),
            ("sysctls = { \"user.max_net_namespaces\" = 0 }", "no pod starts"),
            ("modules = [\"nbd max_part=8\"]", "not a valid kernel module name"),
            ("[node]\nmodules = [\"-r\"]", "not a valid kernel module name"),
            ("[k3s.files]\n\"../token\" = \"\"", "not a plain file name"),
            ("[k3s.files]\na = \"-----BEGIN EC PRIVATE KEY-----\"", "contains a private key"),
            (large.as_str(), "exceed 64 KiB"),
        ] {
            let refused = parse("t", &format!("{SOUND}{added}\n")).err().map(|faults| faults.to_string());
            assert_eq!(refused.is_some(), !said.is_empty(), "{added}: {refused:?}");
            assert!(refused.as_deref().unwrap_or_default().contains(said), "{added}: {refused:?}");
        }
    }

    #[test]
    fn time_servers_by_name_need_a_name_server() {
        let with = |network: &str| parse("t", &SOUND.replace("[network]", &format!("[network]\n{network}")));
        let network = with("dns = [\"10.77.0.1\"]\nntp = [\"ntp.lan\", \"10.77.0.1\"]").unwrap().network;
        assert_eq!((network.ntp.len(), network.ntp_names), (1, vec!["ntp.lan".to_owned()]));
        for (network, said) in [
            ("ntp = [\"ntp.lan\"]", "`one` cannot resolve `ntp.lan`"),
            ("ntp = [\"ntp.lan\\nallow\"]", "neither an IPv4 address nor the host name"),
            ("ntp = [\"10.77.0.256\"]", "neither an IPv4 address nor the host name"),
            ("ntp = [\"localhost\"]", "neither an IPv4 address nor the host name"),
        ] {
            assert!(with(network).unwrap_err().to_string().contains(said), "{network}");
        }
    }

    #[test]
    fn the_node_image_has_the_kubelet_s_sysctls() {
        let file = include_str!("../../../images/node/root/etc/sysctl.d/90-muster.conf");
        for (name, value) in KUBELET_SYSCTLS {
            assert!(file.contains(&format!("\n{name} = {value}\n")), "{name}");
        }
    }
}
