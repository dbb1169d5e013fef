//! A new value for each key of `cluster.toml`. `operations::coverage` compares this list with the provisioner's.

use super::file::{ARGUMENTS, File, MODULES};
use crate::site::Site;
use crate::site::machine::mac;
use crate::site::node::{FATAL, FATAL_FOR_KUBELET};

/// `*` is an entry, and `#` a new number. The words in capitals are facts about the entry's machine.
pub(crate) const EDITS: &[(&str, &str)] = &[
    ("cluster/name", "'lab#'"),
    ("cluster/topology", "'ha'"),
    ("node/sysctls", "{ 'vm.max_map_count' = 7000# }"),
    ("node/modules", "['m#']"),
    ("node/network_files", r#"{ '10-muster.network.d/mtu.conf' = "[Link]\nMTUBytes=20#" }"#),
    ("network/gateway", "'10.77.0.3'"),
    ("network/dns", "['10.1.1.#']"),
    ("network/ntp", "['10.1.2.#']"),
    ("network/dhcp_pool", "'10.77.0.200-10.77.0.249'"),
    ("k3s/version", "'v1.36.1+k3s1'"),
    ("k3s/registration", "'dns:api#.lan'"),
    ("k3s/move_vip", "false"),
    ("k3s/workers_at_once", "2"),
    ("k3s/files", "{ 'note.txt' = '#' }"),
    ("k3s/extra/etcd-arg", "['snapshot-count=100#']"),
    ("k3s/fast_failover", "true"),
    (
        "ssh/authorized_keys",
        "['ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxh #']",
    ),
    ("image/kernel_args", "['example=#']"),
    ("image/packages", "['htop']"),
    ("image/kernel", "'backports'"),
    ("image/nvidia", "'595'"),
    ("image/spark", "'580'"),
    ("registries/docker.io/mirrors", "['https://mirror#.lan']"),
    ("registries/docker.io/username", "'user#'"),
    ("image_pulls/proxy", "'http://proxy#.lan:3128'"),
    ("image_pulls", "{ proxy = 'http://proxy.lan:3128', no_proxy = ['host#.lan'] }"),
    (
        "image_pulls/ca",
        concat!("'''\n", include_str!("../../../../../../agent/tests/fixtures/k3s/cacerts.pem"), "'''"),
    ),
    ("hardware", "[{ class = 'mini-pc', vendor = 'Vendor', product = 'Model #' }]"),
    ("manifests", "[{ path = 'once.yaml', apply = 'once', namespace = 'flux' }, { path = 'app.yaml' }]"),
    ("machine/*/name", "'n#'"),
    ("machine/*/class", "'mini-pc'"),
    ("machine/*/role", "'server'"),
    ("machine/*/mac", "['MAC', '02:00:00:00:01:#']"),
    ("machine/*/serial", "'SERIAL'"),
    ("machine/*/address", "'10.77.0.1#/24'"),
    ("machine/*/disk", "'serial:DISK'"),
    ("machine/*/install", "'manual'"),
    ("machine/*/replace", "'auto'"),
    ("machine/*/sandbox", "false"),
    ("machine/*/labels", "{ zone = 'z#' }"),
    ("machine/*/taints", "['team=t#:NoSchedule']"),
    ("machine/*/sysctls", "{ 'vm.swappiness' = # }"),
    ("machine/*/modules", "['own#']"),
    ("machine/*/network_files", r#"{ '10-muster.network.d/own.conf' = "[Link]\nMTUBytes=20#" }"#),
    ("machine/*/free_memory", "'1#Mi'"),
    ("machine/*/quirks", "['no-http']"),
    (
        "machine/*/data_disks",
        "[{ serial = 'OTHER-#', mount = '/var/mnt/a' }, { wwn = '0x5000c500000000#', mount = '/var/mnt/b' }]",
    ),
];

/// What a fatal value does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harm {
    StopsK3s,
    StopsKubelet,
    CrashesKernel,
    CutsNetwork,
    BreaksProxy,
}

impl Harm {
    pub(crate) const ALL: &[Self] =
        &[Self::StopsK3s, Self::StopsKubelet, Self::CrashesKernel, Self::CutsNetwork, Self::BreaksProxy];

    pub(super) fn add_to(self, file: &mut File, n: u16) {
        match self {
            Self::StopsK3s => file.push(ARGUMENTS, &format!("{FATAL}-{n}=1")),
            Self::StopsKubelet => file.push(ARGUMENTS, &format!("{FATAL_FOR_KUBELET}-{n}=1")),
            Self::CrashesKernel => file.push(MODULES, &format!("{FATAL}_{n}")),
            Self::CutsNetwork => file.set(
                &format!("node/network_files/20-{FATAL}{n}.netdev"),
                &format!("[NetDev]\nName=v{n}\nKind=bridge"),
            ),
            Self::BreaksProxy => file.set("image_pulls/proxy", &format!("http://{FATAL}{n}.lan:3128")),
        }
    }
}

impl Site {
    pub(crate) fn edit_key(&mut self, key: &str, place: usize, removes: bool) -> File {
        let (mut file, at) = (self.pull(), self.holder(place));
        let (_, value) = EDITS.iter().find(|(known, _)| *known == key).unwrap();
        let value = value
            .replace('#', &(10 + self.owner.next_number() % 90).to_string())
            .replace("'MAC'", &format!("'{}'", mac(at)))
            .replace("'SERIAL'", &format!("'PC-{at}'"))
            .replace(":DISK'", &format!(":DISK-{}'", self.machines[at].disk.serial));
        match key.replace('*', &(place % self.places()).to_string()) {
            // The owner never gives up the disk that the first machine has.
            key if key == "machine/0/data_disks" => {
                file.set("machine/0/data_disks/0/mount", "/var/mnt/other")
            }
            key if removes && key != "k3s/version" => file.remove(&key),
            key => file.set_toml(&key, &value),
        }
        file
    }
}
