//! keepalived moves the API's address when its server fails.
//!
//! `make soak` tries each fault on each server, and `make test-all` each on one.

use super::{VIP, Watched};
use rig::clients::api::Api;
use rig::config::name;
use std::time::{Duration, Instant};

#[derive(Debug, Clone, Copy)]
enum Fault {
    PowerCut,
    K3sStops,
    CableCut,
}

impl Watched {
    fn systemctl(&self, n: u8, words: &str) {
        self.machine(n).run(&format!("systemctl {words}"));
    }

    /// Waits until the API lists the Nodes at the address.
    fn wait_for_api(&self, api: Api) {
        // Without pauses that grow, because the time until then is measured.
        let asking = self.lan.provisioner().run(move || {
            let end = Instant::now() + rig::wait::LIMIT;
            while api.get(VIP, "/api/v1/nodes", Duration::from_secs(1)).is_none() {
                assert!(Instant::now() < end, "the API does not answer at {VIP}");
                netns::stop::pause(Duration::from_millis(100)).unwrap();
            }
        });
        if asking.join().is_err() {
            let logs = [1, 2, 3].map(|n| {
                self.machine(n).inside("journalctl").args(["-u", "muster-vip", "-n", "30"]).output()
            });
            logs.iter().flatten().for_each(|log| eprintln!("{}", String::from_utf8_lossy(&log.stdout)));
            panic!("these servers have the address: {:?}", self.vip_holders());
        }
    }
}

#[test]
#[ignore = "slow; needs machines"]
fn the_address_survives_a_power_cut_a_stopped_k3s_and_a_cut_cable() {
    let cluster = Watched::new(3, 1);
    cluster.machine(1).netns.ip(&["addr", "del", &format!("{VIP}/24"), "dev", "eth0"]).unwrap();
    (1..=3).for_each(|n| cluster.machine(n).power_on());
    cluster.wait("three voters", || cluster.etcd.three_voters());
    assert!(cluster.vip_holders().is_empty(), "without the key, the address is somebody else's");

    cluster.provisioner.edit(|config| config.set("k3s", "move_vip", true));
    cluster.provisioner.must(&["apply", "--yes"]);
    cluster.machine(4).power_on();
    cluster.wait("the worker has joined through the address", || cluster.machine(4).is_ready());
    let line = |cluster: &Watched| {
        format!("API address: {VIP}, on {}\n", name(cluster.vip_holders().first().copied().unwrap_or(9)))
    };
    cluster
        .wait("the status names its server", || cluster.provisioner.status_text().contains(&line(&cluster)));
    let file = cluster.dir.join("kubeconfig");
    cluster.provisioner.kubeconfig(&["--output", file.to_str().unwrap()]).unwrap();
    let written = std::fs::read_to_string(file).unwrap();
    let current = written.lines().find(|line| line.starts_with("current-context:")).unwrap();
    assert!(written.contains(&format!("https://{VIP}:6443")) && !current.contains("mini-pc"), "{current}");

    let api = Api::new(&cluster.provisioner).unwrap();
    for (fault, one) in [(Fault::PowerCut, 1), (Fault::K3sStops, 2), (Fault::CableCut, 3)] {
        for n in (1..=3).filter(|n| rig::is_soak() || *n == one) {
            cluster.move_vip_to(n);
            let (began, cable) = (Instant::now(), cluster.lan.port(&name(n)));
            match fault {
                Fault::PowerCut => {
                    // A container's network outlives it.
                    cable.link(false).unwrap();
                    cluster.machine(n).power_off();
                    cluster.machine(n).netns.ip(&["addr", "del", &format!("{VIP}/24"), "dev", "eth0"]).ok();
                }
                Fault::K3sStops => cluster.systemctl(n, "stop muster-agent k3s"),
                Fault::CableCut => cable.link(false).unwrap(),
            }
            cluster.wait_for_api(api.clone());
            cluster.note(&format!(
                "{fault:?} of {}: the API was unavailable for {:.1?}",
                name(n),
                began.elapsed()
            ));
            match fault {
                Fault::PowerCut => cluster.machine(n).power_on(),
                Fault::K3sStops => cluster.systemctl(n, "start muster-agent"),
                Fault::CableCut => {}
            }
            cable.link(true).unwrap();
            cluster.wait("it is back, and one server has the address", || {
                cluster.etcd.three_voters()
                    && cluster.machine(n).is_ready()
                    && cluster.vip_holders().len() == 1
            });
        }
    }
    cluster.provisioner.edit(|config| config.set("k3s", "move_vip", false));
    cluster.provisioner.must(&["apply", "--yes"]);
    cluster.wait("nobody has the address", || cluster.vip_holders().is_empty());
    cluster.nothing_went_wrong();
}
