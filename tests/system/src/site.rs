//! The machines that a `cluster.toml` declares, in containers on a virtual LAN, with their provisioner and operator.

use crate::container::Container;
use crate::kept::{Kept, Login};
use crate::lan::{Dhcp, Lan};
use crate::machine::Machine;
use crate::provisioner::Provisioner;
use crate::{downloads, images, programs};
use muster_protocol::ids::Mac;
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

pub const EXAMPLE: &str = include_str!("../../../examples/cluster.toml");
/// The version of k3s in the example.
const EXAMPLE_K3S: &str = "v1.36.3+k3s1";
/// In the full mode, the stand-in runs the Kubernetes of its version. `scripts/kubernetes.sh` downloads this one.
pub const FULL_K3S: &str = "v1.34.3+k3s1";

/// What differs from the example: the lab's clock is never synchronised, and containers have no KVM.
const CHANGES: [(&str, &str); 2] =
    [("clock = \"ntp\"", "clock = \"local\""), ("require = \"kvm\"", "require = \"files\"")];
const FIREWALL: &str = "etc/systemd/system/sysinit.target.wants/nftables.service";
const NO_KEYS: &str = "authorized_keys = []";

/// The fields are dropped from top to bottom: the machines first.
pub struct Site {
    /// They are installed by Muster.
    pub blank: Vec<(String, Container)>,
    /// They keep their system, and are adopted at this address.
    pub kept: Vec<(String, Kept, Ipv4Addr)>,
    pub provisioner: Provisioner,
    pub login: Login,
    /// The directory of `scripts/kubernetes.sh`. `None` is the light mode.
    pub kubernetes: Option<PathBuf>,
    pub folder: PathBuf,
    _dhcp: Dhcp,
    pub lan: Lan,
}

impl Site {
    /// `config` is the example or a part of it. `full` has the directory with Kubernetes, and the version of k3s.
    /// Afterwards everything is there, and all machines are off.
    pub fn build(folder: &Path, config: &str, full: Option<(&Path, &str)>) -> Self {
        let system = needed(programs::debian_machine());
        let (etcd, image) = (needed(programs::etcd()), needed(programs::node_image()));
        let lan = Lan::build();
        let login = Login::make(folder.join("login"));
        let keys = format!("authorized_keys = [\"{}\"]", login.public_key());
        let k3s = full.map_or(EXAMPLE_K3S, |(_, version)| version);
        let mut config = config.to_owned();
        for (from, to) in CHANGES.into_iter().chain([(NO_KEYS, &*keys), (EXAMPLE_K3S, k3s)]) {
            assert!(config.contains(from), "examples/cluster.toml has no `{from}`");
            config = config.replace(from, to);
        }
        let provisioner = Provisioner::init(folder.join("provisioner"), lan.provisioner(), &config);
        images::register_real(&provisioner, &folder.join("images"), &image);
        let register = if full.is_some() { downloads::register_full_k3s } else { downloads::register_k3s };
        register(&provisioner, &etcd, &folder.join("downloads").join(k3s), k3s);
        downloads::register_kata(&provisioner, &folder.join("downloads"));
        let dhcp = Dhcp::start(&lan.host("router", Ipv4Addr::new(10, 77, 0, 2)), &folder.join("leases"));

        let kubernetes = full.map(|(directory, _)| directory.to_owned());
        let declared: Value = toml::from_str(&config).expect("Muster has read it before");
        let (mut blank, mut kept) = (Vec::new(), Vec::new());
        for (n, machine) in (1_u8..).zip(declared["machine"].as_array().into_iter().flatten()) {
            let text = |key: &str| machine[key].as_str().unwrap_or_default().to_owned();
            let (name, mac) = (text("name"), machine["mac"][0].as_str().unwrap_or_default());
            let mac: Mac = mac.parse().expect("Muster has read it before");
            let (netns, place) = (lan.plug(&name, mac), folder.join(&name));
            if text("os") == "keep" {
                let address = Ipv4Addr::new(10, 77, 0, 20 + n);
                let mut machine = Kept::new(&name, &system, place, netns, address, &login);
                machine.kubernetes.clone_from(&kubernetes);
                // It has a firewall that lets only SSH in. Then `muster status` could not ask it without the provisioner.
                fs::remove_file(machine.root.join(FIREWALL)).expect("the system has a firewall");
                kept.push((name, machine, address));
            } else {
                let machine = Machine::blank(n, place, netns, &provisioner.state().trust());
                machine.set_hardware(
                    &mac.to_string(),
                    Some(&*text("serial")).filter(|serial| !serial.is_empty()),
                );
                let mut container = Container::new(machine, &system);
                container.kubernetes.clone_from(&kubernetes);
                blank.push((name, container));
            }
        }
        let site =
            Self { blank, kept, provisioner, login, kubernetes, folder: folder.into(), _dhcp: dhcp, lan };
        fs::create_dir_all(site.parts()).expect("the folder is ours");
        programs::strip(
            "muster-agent",
            &site.parts().join(format!("muster-agent-{}", std::env::consts::ARCH)),
        );
        site
    }

    /// A directory with the agent, as `muster adopt` wants it.
    pub fn parts(&self) -> PathBuf {
        self.folder.join("parts")
    }

    pub fn power_on(&mut self) {
        for (_, machine) in &self.blank {
            machine.power_on();
        }
        for (name, machine, _) in &mut self.kept {
            machine.power_on(&self.folder.join(format!("{name}.console")));
        }
    }

    pub fn container(&self, name: &str) -> &Container {
        &self.blank.iter().find(|(known, _)| known == name).expect("it is declared").1
    }

    /// Runs `muster adopt`, which returns when the machine is ready.
    pub fn adopt(&self, name: &str, address: Ipv4Addr) {
        let (target, parts) = (format!("admin@{address}"), self.parts());
        let args = ["adopt", name, "--ssh", &target, "--yes", "--parts", parts.to_str().unwrap()];
        self.provisioner.must_with(&self.login.programs(), &args);
    }

    /// The real kubectl. `None` in the light mode.
    pub fn kubectl_program(&self) -> Option<PathBuf> {
        Some(self.kubernetes.as_ref()?.join(FULL_K3S.split('+').next()?).join("kubectl"))
    }

    /// The operator's kubectl, after `muster kubeconfig`.
    pub fn kubectl_command(&self, args: &[&str]) -> Command {
        let mut command =
            self.provisioner.command(self.kubectl_program().expect("only the full mode has one"));
        command.args(args);
        command
    }

    /// Runs it. It must succeed.
    pub fn kubectl(&self, args: &[&str]) -> String {
        netns::must(&mut self.kubectl_command(args))
    }

    /// `kubectl apply` of this text.
    pub fn apply(&self, manifest: &str) -> String {
        let mut command = self.kubectl_command(&["apply", "--server-side", "--validate=false", "-f", "-"]);
        let mut kubectl = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        kubectl.stdin.take().unwrap().write_all(manifest.as_bytes()).unwrap();
        let done = kubectl.wait_with_output().unwrap();
        assert!(done.status.success(), "kubectl apply failed for\n{manifest}");
        String::from_utf8_lossy(&done.stdout).into_owned()
    }
}

/// `None` after the reason was printed.
fn needed(found: Option<PathBuf>) -> PathBuf {
    found.expect("a part is missing; `make demo` builds it")
}
