//! What happens in the demo. Each line on the screen is for somebody who sees Muster for the first time.

use crate::site::Site;
use netns::stop;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

const BEGIN: &str = "\
This is Muster with the seven machines of examples/cluster.toml, on a virtual LAN in this computer.
Not real are: the machines' firmware and kernel, because they are containers; k3s, which is a stand-in that runs
real etcd but no pods; Kata Containers, which has only its files; and the DGX Sparks, which are not arm64 and have no GPU.
";
const END: &str = "
Go on with:
  scripts/demo.sh --hold     the same, but the cluster keeps running and you can look around
  make lab                   the same machines with real UEFI firmware, in QEMU (builds for half an hour first)
  make install               install Muster here, for your own machines: see \"First steps\" in README.md";

/// From one change to the next, on a busy computer.
const LIMIT: Duration = Duration::from_secs(300);
/// It loses its disk.
const UNLUCKY: &str = "mini-pc-3";

pub(crate) fn tell(folder: &Path, hold: bool) {
    println!("{BEGIN}");
    let mut site = Site::build(folder);
    let began = Instant::now();
    let mut screen = Screen { began, states: BTreeMap::new(), shown: BTreeMap::new() };
    println!("The provisioner has its keys and images (muster init, muster image build). Now it starts:");
    println!("$ muster serve");
    site.provisioner.serve();
    site.command(&["admission", "open", "--for", "30m"]);

    println!(
        "\nAll machines are switched on. The mini PCs have empty disks: Muster installs them by itself."
    );
    for (_, machine) in &site.blank {
        machine.power_on();
    }
    for (name, machine, _) in &mut site.kept {
        machine.power_on(&folder.join(format!("{name}.console")));
    }
    let blank: Vec<String> = site.blank.iter().map(|(name, _)| name.clone()).collect();
    screen.until(&site, "the mini PCs are ready", |states| blank.iter().all(|name| states[name] == "ready"));

    println!("\nThe DGX Sparks and the RTX host keep their system. Muster adds them over SSH:");
    site.adopt(folder);
    screen.until_settled(&site, "all machines are ready");
    println!(
        "All {} machines are ready, {:.0} s after power-on.\n",
        screen.states.len(),
        began.elapsed().as_secs_f64()
    );
    site.command(&["status"]);

    println!("\n{UNLUCKY} loses its power and its disk. The cluster goes on with two of three servers.");
    let unlucky = &site.blank.iter().find(|(name, _)| name == UNLUCKY).expect("the example has it").1;
    unlucky.machine.power_off();
    unlucky.machine.empty_disk();
    unlucky.power_on();
    screen.until(&site, "the empty disk was noticed", |states| {
        !["ready", "degraded", "installed", "joining"].contains(&&*states[UNLUCKY])
    });
    println!("Muster does not install a server again without being asked, because etcd still counts on it:");
    site.command(&["node", "reinstall", UNLUCKY, "--yes"]);
    screen.until_settled(&site, "it is back");

    println!("\nThe provisioner is switched off. The machines answer by themselves:");
    site.provisioner.stop();
    site.command(&["status"]);
    println!("\nThat was all, in {:.0} s.", began.elapsed().as_secs_f64());
    if hold {
        site.provisioner.serve();
        site.hold(folder);
    }
    println!("{END}");
}

impl Site {
    /// Runs a command of the operator, and shows both.
    fn command(&self, args: &[&str]) {
        println!("$ muster {}", args.join(" "));
        print!("{}", self.provisioner.must(args));
    }

    /// Adds the machines that keep their system, all at the same time.
    fn adopt(&self, folder: &Path) {
        let parts = self.agent(folder);
        std::thread::scope(|scope| {
            for (name, _, address) in &self.kept {
                let target = format!("admin@{address}");
                println!("$ muster adopt {name} --ssh {target} --yes");
                let parts = parts.to_str().expect("the folder is ours");
                scope.spawn(move || {
                    let args = ["adopt", name, "--ssh", &target, "--yes", "--parts", parts];
                    self.provisioner.must_with(&self.login.programs(), &args)
                });
            }
        });
    }

    /// Waits for Ctrl-C.
    fn hold(&self, folder: &Path) {
        let enter = folder.join("lan");
        self.provisioner.script(&self.login.programs(), &enter);
        let enter = enter.display();
        println!("\nThe cluster keeps running until Ctrl-C. From another terminal, as root:");
        println!("  {enter} muster status --watch");
        println!("  {enter} ssh root@10.77.0.11 k3s kubectl get nodes");
        while stop::pause(Duration::from_secs(3600)).is_ok() {}
        stop::forget();
    }
}

/// Prints a line when a machine's state changes.
struct Screen {
    began: Instant,
    states: BTreeMap<String, String>,
    /// What was printed last about each machine.
    shown: BTreeMap<String, String>,
}

impl Screen {
    /// A new server is ready some seconds before its join releases the lock. Until then, no other change can begin.
    fn until_settled(&mut self, site: &Site, what: &str) {
        self.until(site, what, |states| {
            states.values().all(|state| state == "ready") && site.provisioner.lock().is_none()
        });
    }

    fn until(&mut self, site: &Site, what: &str, is_so: impl Fn(&BTreeMap<String, String>) -> bool) {
        let since = Instant::now();
        loop {
            let status = site.provisioner.json(&["status", "-o", "json"]);
            self.show(&status);
            if is_so(&self.states) {
                return;
            }
            for (name, container) in &site.blank {
                let log = || container.machine.log("agent.log", 12);
                assert!(container.machine.goes_on(), "{name} went off by itself.\n{}", log());
            }
            let late =
                || format!("After {LIMIT:?}, not yet: {what}.\n{:?}{}", self.states, site.provisioner.log());
            assert!(since.elapsed() < LIMIT, "{}", late());
            stop::pause(Duration::from_millis(500)).expect("goes on until Ctrl-C");
        }
    }

    fn show(&mut self, status: &Value) {
        for machine in status["machines"].as_array().into_iter().flatten() {
            let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
            let (name, state) = (text(&machine["name"]), text(&machine["state"]));
            let doing = match machine["change"]["why"].as_str() {
                // The demo itself does what a hint says.
                Some(why) if state == "waiting" => {
                    format!("{state}: {}", why.split(" (hint").next().unwrap_or(why))
                }
                _ => state.clone(),
            };
            self.states.insert(name.clone(), state);
            if self.shown.insert(name.clone(), doing.clone()).is_none_or(|before| before != doing)
                && doing != "unseen"
            {
                println!("{:>5.0} s  {name:12} {doing}", self.began.elapsed().as_secs_f64());
            }
        }
    }
}
