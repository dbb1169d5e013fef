//! A machine that keeps its own system: Debian 13 with Docker, a firewall and its own network configuration, started by its
//! own systemd in systemd-nspawn. Its administrator logs in over SSH.

use crate::programs::{FOR_PODS, NSPAWN};
use netns::{Netns, must};
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The address in the network configuration of the system that `machine.sh` makes.
const ADDRESS: &str = "10.77.0.14/24";

/// An operator's SSH key, and an `ssh` that uses it.
pub struct Login {
    folder: PathBuf,
}

impl Login {
    pub fn make(folder: PathBuf) -> Self {
        let new = Self { folder };
        fs::create_dir_all(new.programs()).unwrap();
        let key = new.folder.join("key");
        must(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&key));
        let options =
            "StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\nConnectTimeout 5\n";
        fs::write(new.folder.join("config"), format!("IdentityFile {}\n{options}", key.display())).unwrap();
        let ssh = new.programs().join("ssh");
        fs::write(&ssh, format!("#!/bin/sh\nexec /usr/bin/ssh -F {}/config \"$@\"\n", new.folder.display()))
            .unwrap();
        fs::set_permissions(&ssh, PermissionsExt::from_mode(0o755)).unwrap();
        new
    }

    /// The folder with `ssh`, for the front of a `PATH`.
    pub fn programs(&self) -> PathBuf {
        self.folder.join("programs")
    }

    pub fn public_key(&self) -> String {
        fs::read_to_string(self.folder.join("key.pub")).unwrap().trim().to_owned()
    }
}

pub struct Kept {
    pub netns: Netns,
    pub root: PathBuf,
    /// With the directory of `scripts/kubernetes.sh`, it runs pods.
    pub kubernetes: Option<PathBuf>,
    original: PathBuf,
    name: String,
    nspawn: Option<Child>,
}

impl Kept {
    /// A copy of the system, whose administrator `admin` knows this key. It is off.
    pub fn new(
        name: &str,
        original: &Path,
        root: PathBuf,
        netns: Netns,
        address: Ipv4Addr,
        login: &Login,
    ) -> Self {
        must(Command::new("cp").args(["-a", "--reflink=auto"]).arg(original).arg(&root));
        let keys = root.join("home/admin/.ssh");
        fs::create_dir(&keys).unwrap();
        fs::write(keys.join("authorized_keys"), login.public_key()).unwrap();
        must(Command::new("chown").args(["-R", "1000:1000"]).arg(&keys));
        let network = root.join("etc/systemd/network/lan.network");
        let text = fs::read_to_string(&network).unwrap();
        assert!(text.contains(ADDRESS), "{text}");
        fs::write(network, text.replace(ADDRESS, &format!("{address}/24"))).unwrap();
        Self { netns, root, kubernetes: None, original: original.into(), name: name.into(), nspawn: None }
    }

    /// It has started everything when `systemctl is-system-running --wait` ends.
    pub fn power_on(&mut self, console: &Path) {
        let log = File::options().create(true).append(true).open(console).unwrap();
        let mut command = self.netns.command(NSPAWN);
        command.args([&self.original, &self.root]).arg(format!("--machine={}", self.name));
        command.envs(self.kubernetes.iter().map(|directory| (FOR_PODS, directory)));
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.nspawn = Some(command.spawn().unwrap());
    }

    pub fn power_off(&mut self) {
        self.netns.kill_all().unwrap();
        if let Some(mut nspawn) = self.nspawn.take() {
            nspawn.wait().unwrap();
            must(self.netns.command(NSPAWN).arg("--clean"));
        }
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.power_off();
    }
}
