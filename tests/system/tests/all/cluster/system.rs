//! A cluster of container machines gets a new system while clients write and read. Broken systems stop at the first node.
//!
//! `MUSTER_FAULTS=all` tries all broken systems, and else only the quickest one.

use super::reader::Reader;
use super::writer::{Credential, TLS, Writer};
use super::{LIMIT, VIP, config};
use crate::lan::{Dhcp, Lan, mac};
use crate::live::Container;
use crate::machine::{Machine, folder_for_disks, name};
use crate::provisioner::Provisioner;
use crate::{downloads, images, programs};
use netns::must;
use serde_json::Value;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const VOLUME: &str = "/var/lib/rancher/k3s/storage/pvc-1_db_data-0";
const DROP_IN: &str = "mkdir etc/systemd/system/k3s.service.d; cd etc/systemd/system/k3s.service.d; echo [Service] >broken.conf";

/// The fields are dropped from top to bottom.
struct Site {
    machines: Vec<Container>,
    provisioner: Provisioner,
    _dhcp: Dhcp,
    lan: Lan,
    folder: tempfile::TempDir,
    image: PathBuf,
}

impl Site {
    fn start() -> Option<Self> {
        let tools = ["ethtool", "dnsmasq", "losetup", "mke2fs", "e2fsck"];
        let system = programs::debian_machine().filter(|_| netns::able(&tools))?;
        let (etcd, image) = (programs::etcd()?, programs::node_image()?);
        let (folder, lan) = (folder_for_disks(), Lan::build());
        let config =
            config(4).replace(&format!("registration = \"vip:{VIP}\"\n"), "").replace("dhcp = \"off\"\n", "");
        let provisioner = Provisioner::init(folder.path().join("provisioner"), lan.provisioner(), &config);
        images::register_real(&provisioner, &folder.path().join("images"), &image);
        downloads::register_both(&provisioner, &etcd, &folder.path().join("downloads"));
        let dhcp = Dhcp::start(&lan.host("dhcp", Ipv4Addr::new(10, 77, 0, 3)), &folder.path().join("leases"));
        provisioner.serve();
        provisioner.must(&["admission", "open", "--for", "30m"]);
        let machine = |n: u8| {
            let place = folder.path().join(name(n).as_str());
            let machine = Machine::blank(n, place, lan.blank_machine(n), &provisioner.state().trust());
            machine.set_hardware(&mac(n).to_string(), None);
            Container::new(machine, &system)
        };
        let machines: Vec<Container> = (1..=4).map(machine).collect();
        machines.iter().for_each(Container::power_on);
        let site = Self { machines, provisioner, _dhcp: dhcp, lan, folder, image };
        site.wait_until_ready();
        Some(site)
    }

    fn status(&self) -> Value {
        self.provisioner.json(&["status", "-o", "json"])
    }

    fn wait_until_ready(&self) {
        let end = Instant::now() + LIMIT;
        let is_ready = |machine: &Value| machine["state"] == "ready" && machine["change"].is_null();
        while !self.status()["machines"].as_array().unwrap().iter().all(is_ready) {
            assert!(Instant::now() < end, "not all are ready");
            // There is no event to wait for.
            let _timeout = nix::poll::poll(&mut [], 500_u16);
        }
    }

    fn versions(&self) -> Vec<String> {
        let version = |machine: &Value| machine["system"]["version"].as_str().unwrap().to_owned();
        self.status()["machines"].as_array().unwrap().iter().map(version).collect()
    }

    fn run_on(&self, n: u8, script: &str) -> String {
        must(self.machines[usize::from(n) - 1].machine.inside("sh").args(["-ec", script]))
    }

    /// Registers a system with its own boot image.
    fn build(&self, version: &str, image: &Path) {
        let cmdline = format!("version={version}");
        let options = ["--image-version", version, "--cmdline", &cmdline];
        images::register_with(&self.provisioner, &self.folder.path().join("images"), image, &options);
    }

    /// The node image after `script` has run in its root.
    fn changed_image(&self, script: &str) -> PathBuf {
        let folder = tempfile::tempdir_in(self.folder.path()).unwrap();
        let script = format!(
            "mkdir lower upper work root; mount -o loop,ro \"$0\" lower
            mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work none root
            (cd root; {script}); mke2fs -q -F -t ext4 -O ^has_journal -d root ../broken.ext4 600M"
        );
        must(
            Command::new("unshare")
                .args(["--mount", "sh", "-ec", &script])
                .arg(&self.image)
                .current_dir(&folder),
        );
        self.folder.path().join("broken.ext4")
    }

    /// A root file system with nothing but an init that ends at once.
    fn image_without_systemd(&self) -> PathBuf {
        let script = "mkdir -p empty/sbin empty/usr empty/var; cp /bin/false empty/sbin/init; mke2fs -q -t ext4 -d empty empty.ext4 8M";
        must(Command::new("sh").args(["-ec", script]).current_dir(&self.folder));
        self.folder.path().join("empty.ext4")
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.machines
                .iter()
                .for_each(|container| eprintln!("{}", container.machine.log("agent.log", 60)));
            eprintln!("{}", self.provisioner.must(&["status"]) + &self.provisioner.log());
        }
    }
}

#[test]
fn a_new_system_keeps_all_data_and_a_broken_one_stops_at_the_first_node() {
    let Some(site) = Site::start() else { return };
    let (muster, began) = (&site.provisioner, Instant::now());
    (1..=4)
        .for_each(|n| drop(site.run_on(n, &format!("mkdir -p {VOLUME}; echo data of {n} >{VOLUME}/file"))));
    let read = |file: &str| site.run_on(1, &format!("cat /{TLS}/client-admin.{file}")).into_bytes();
    let credential = Credential { certificate: read("crt"), key: read("key") };
    let writer = Writer::with(site.lan.provisioner(), "system", credential.clone(), &[1, 2, 3]);
    let reader = Reader::start(site.lan.provisioner(), credential.clone(), &[1, 2, 3]);
    let first = site.versions().remove(0);
    assert!(muster.must(&["status"]).contains(&format!("mini-pc-4: {first}, ")), "the age is shown");

    let mut broken = vec![("systemd-does-not-start", None)];
    if std::env::var("MUSTER_FAULTS").is_ok_and(|which| which == "all") {
        let fails = format!("{DROP_IN}; echo ExecStartPre=/bin/false >>broken.conf");
        let unready = format!(
            "echo kubelet-not-ready >etc/faults; {DROP_IN}
            echo BindReadOnlyPaths=/etc/faults:/var/lib/rancher/k3s/standin-faults >>broken.conf"
        );
        broken.push((
            "agent-does-not-start",
            Some("rm etc/systemd/system/*.wants/muster-agent.service".into()),
        ));
        broken.extend([("k3s-does-not-start", Some(fails)), ("never-ready", Some(unready))]);
    }
    for (version, script) in broken {
        site.build(
            version,
            &script.map_or_else(|| site.image_without_systemd(), |script| site.changed_image(&script)),
        );
        let told = muster.refused(&["apply", "--system", "--yes", "--wait", "--ready-within", "40"]);
        assert!(
            told.contains(&format!("mini-pc-1 did not become ready with the system {version}")),
            "{told}"
        );
        site.wait_until_ready();
        assert_eq!(site.versions(), [first.as_str(); 4]);
        let got = format!(" gets the system {version}");
        assert_eq!(muster.events().iter().filter(|event| event.ends_with(&got)).count(), 1, "nobody follows");
        println!("{:>5.0?}  {version}: the first node went back", began.elapsed());
    }

    site.build("second", &site.image);
    muster.must(&["apply", "--system", "--yes", "--wait"]);
    assert_eq!(site.versions(), ["second"; 4]);
    assert!(!muster.must(&["status"]).contains("warning"));
    assert_eq!(muster.must(&["apply", "--system", "--plan"]).matches("it has the newest system").count(), 4);
    println!("{:>5.0?}  all have the new system", began.elapsed());

    muster.must(&["node", "rollback", name(4).as_str(), "--yes", "--wait"]);
    assert_eq!(site.versions(), ["second", "second", "second", first.as_str()]);
    site.wait_until_ready();
    for n in 1..=4 {
        assert_eq!(site.run_on(n, &format!("cat {VOLUME}/file")), format!("data of {n}\n"));
        let log = site.machines[usize::from(n) - 1].machine.count("agent.log", "step choose done");
        assert_eq!(log, 1, "{} was installed once", name(n));
    }
    let written = writer.end_with(site.lan.provisioner(), &[1, 2, 3], |_| credential.clone());
    let reads = reader.end();
    println!("the longest time without a write was {:?}; {reads:?}", written.longest);
    assert!(written.longest < Duration::from_secs(20), "{:?}", written.longest);
    assert!(reads.failed == 0 && reads.answered > 50, "{reads:?}");
}
