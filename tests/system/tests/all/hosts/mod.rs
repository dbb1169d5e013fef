//! The provisioner runs on another kind of host, from the files that `make package` has put into `target/packages`. It installs
//! container machines.

/// The package for arm64, in an emulated host with little memory.
mod arm64;
/// The container image, in containerd.
mod container;

use netns::must;
use rig::child::Child;
use rig::cluster::Cluster;
use rig::config::Config;
use rig::container::Disk;
use rig::lan::{PROVISIONER, listens};
use rig::login::write_script;
use rig::status::Machine;
use rig::{or_panic, programs};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

const REPO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const MIRROR_PORT: u16 = 8000;

/// A LAN with a blank machine, and a mirror of k3s's releases. The fields are dropped from top to bottom.
struct Site {
    _mirror: Child,
    /// Its `provisioner` runs no service. It passes commands to the host, after [`Site::reach_muster_with`].
    cluster: Cluster,
    /// What the mirror serves.
    releases: PathBuf,
    dir: TempDir,
}

impl Site {
    fn new() -> Self {
        let dir = programs::temporary_dir();
        let mut cluster = or_panic(Cluster::open(dir.path(), &dir.path().join("muster")));
        let mut config = Config::new(1, 0);
        or_panic(cluster.provisioner.allow_login(&mut config));
        or_panic(config.write(&cluster.provisioner.config_file()));
        or_panic(cluster.lan.start_dhcp(&[]));
        or_panic(cluster.add_container(&config.declared()[0], Disk::Blank));

        let (host, releases) = (cluster.lan.provisioner(), dir.path().join("releases"));
        build_releases(&releases);
        let mut server = host.command("python3");
        server.args(["-m", "http.server", &MIRROR_PORT.to_string(), "--directory"]).arg(&releases);
        let log = dir.path().join("mirror.log");
        let mirror = or_panic(Child::start_server("mirror", server, &log, || listens(host, MIRROR_PORT)));
        Self { _mirror: mirror, cluster, releases, dir }
    }

    /// From now on, `muster` is this shell command, followed by the arguments.
    fn reach_muster_with(&self, command: &str) {
        or_panic(write_script(&self.cluster.dir.join("muster"), &format!("exec {command} \"$@\"")));
    }

    /// The machine boots from the network, and becomes a ready node.
    fn install(&self) {
        let machine = self.cluster.machine(1);
        self.cluster.wait("the provisioner answers", || provisioner_answers(&self.cluster));
        or_panic(self.cluster.admit());
        machine.netboot();
        machine.power_on();
        self.cluster.wait_for(&machine.name, "the machine is ready", Machine::is_ready);
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.dir.disable_cleanup(std::thread::panicking());
    }
}

fn provisioner_answers(cluster: &Cluster) -> bool {
    cluster.provisioner.try_status().is_ok_and(|status| status.source == "provisioner")
}

fn build_releases(to: &Path) {
    let programs = Path::new(REPO).join("target/programs");
    fs::create_dir_all(&programs).unwrap();
    // The script has the same input and output for all tests.
    let turn = fs::File::open(&programs).unwrap();
    turn.lock().unwrap();
    programs::strip("k3s-standin", &programs.join("k3s-standin-x86_64"));
    must(Command::new("mv").arg(build("images/lab/releases.sh")).arg(to));
}

/// The option of `muster fetch` that names the site's mirror.
fn mirror() -> String {
    format!("--mirror=http://{PROVISIONER}:{MIRROR_PORT}")
}

/// Runs a script that prints the directory that it has built.
fn build(script: &str) -> PathBuf {
    must(&mut Command::new(Path::new(REPO).join(script))).trim().into()
}

/// The file of `make package` whose name begins and ends like this.
fn packaged(prefix: &str, suffix: &str) -> PathBuf {
    let mut files = fs::read_dir(Path::new(REPO).join("target/packages")).into_iter().flatten().flatten();
    let fits = |name: &str| name.starts_with(prefix) && name.ends_with(suffix);
    let found = files.find(|file| fits(&file.file_name().to_string_lossy()));
    found.unwrap_or_else(|| panic!("no {prefix}*{suffix} in target/packages\nhint: make package")).path()
}
