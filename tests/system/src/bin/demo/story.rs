//! What happens in the demo. Each line on the screen is for somebody who sees Muster for the first time.

use crate::screen::{LIMIT, Screen};
use crate::shell;
use std::path::Path;
use std::time::Duration;
use system_tests::lan::address;
use system_tests::programs;
use system_tests::site::{EXAMPLE, FULL_K3S, Site};
use system_tests::web::{self, Client};

const BEGIN: &str = "\
This is Muster with the seven machines of examples/cluster.toml, on a virtual LAN in this computer.
Not real are: the machines' firmware and kernel, because they are containers; Kata Containers, which has only its files;
the DGX Sparks, which are not arm64 and have no GPU; and k3s, which is a stand-in";
const FULL: &str = "that runs real etcd, Kubernetes and pods.";
const LIGHT: &str = "that runs real etcd but no pods.";
const END: &str = "
Next steps:
  scripts/demo.sh --hold     the same, but the cluster keeps running, with a shell for `muster ui` and `kubectl`
  make lab                   the same machines with real UEFI firmware, in QEMU (builds for half an hour first)
  make install               install Muster here, for your own machines: see \"First steps\" in README.md";

/// It loses its disk.
const UNLUCKY: &str = "mini-pc-3";
/// The application has stopped answering if no request succeeds for this long.
const OUTAGE: Duration = Duration::from_secs(10);

pub(crate) fn tell(folder: &Path, hold: bool) {
    let kubernetes = programs::kubernetes();
    println!("{BEGIN} {}\n", if kubernetes.is_some() { FULL } else { LIGHT });
    let mut site = Site::build(folder, EXAMPLE, kubernetes.as_deref().map(|directory| (directory, FULL_K3S)));
    println!("The provisioner has its keys and images (muster init, muster image build). Now it starts:");
    println!("$ muster serve");
    site.provisioner.serve();
    muster(&site, &["admission", "open", "--for", "30m"]);

    println!(
        "\nAll machines are switched on. The mini PCs have empty disks: Muster installs them by itself."
    );
    let mut screen = Screen::new();
    site.power_on();
    create_cluster(&site, &mut screen);
    let client = kubernetes.is_some().then(|| start_application(&site));
    replace_server(&site, &mut screen);
    if let Some(client) = client {
        report(&site, client);
    }

    println!("\nThe provisioner is switched off. The machines answer by themselves:");
    site.provisioner.stop();
    muster(&site, &["status"]);
    println!("\nThat was all, in {:.0} s.", screen.seconds());
    if hold {
        site.provisioner.serve();
        shell::hold(&site);
    }
    println!("{END}");
}

fn create_cluster(site: &Site, screen: &mut Screen) {
    screen.until(site, "the first server is ready", |states| states.values().any(|state| state == "ready"));
    println!("\nThe DGX Sparks and the RTX host keep their system. Muster adds them over SSH:");
    std::thread::scope(|scope| {
        for (name, _, address) in &site.kept {
            println!("$ muster adopt {name} --ssh admin@{address} --yes");
            scope.spawn(|| site.adopt(name, *address));
        }
        screen.until_ready(site, "all machines are ready");
        let count = site.blank.len() + site.kept.len();
        println!("All {count} machines are ready, {:.0} s after power-on.\n", screen.seconds());
    });
    muster(site, &["status"]);
}

fn start_application(site: &Site) -> Client {
    println!();
    muster(site, &["kubeconfig"]);
    kubectl(site, &["get", "nodes"]);
    println!("\nA web application gets six replicas and a disruption budget:");
    println!("$ kubectl apply -f tests/system/src/web.yaml");
    print!("{}", site.apply(web::MANIFEST));
    println!("\nMeanwhile Muster checks pods, DNS, the pod network and Services on every node:");
    muster(site, &["verify"]);
    wait_for_replicas(site);
    println!("From now on, a client calls it ten times a second.");
    Client::start(site.lan.provisioner(), address(1))
}

fn replace_server(site: &Site, screen: &mut Screen) {
    screen.until_settled(site, "the last join has ended");
    println!("\n{UNLUCKY} loses its power and its disk. The cluster continues with two of three servers.");
    let unlucky = site.container(UNLUCKY);
    unlucky.power_off();
    unlucky.machine.empty_disk();
    unlucky.power_on();
    screen.until(site, "the empty disk was noticed", |states| {
        !["ready", "degraded", "installed", "joining"].contains(&&*states[UNLUCKY])
    });
    println!("Muster does not reinstall a server without being asked, because etcd still counts on it:");
    muster(site, &["node", "reinstall", UNLUCKY, "--yes"]);
    screen.until_settled(site, "it is back");
}

fn report(site: &Site, client: Client) {
    wait_for_replicas(site);
    let calls = client.end();
    println!(
        "\nThe client sent {} requests without retries. {} failed, within {:.0} s, while Kubernetes still sent them to the\n\
         lost replica. The longest time without an answer was {:.1} s.",
        calls.sent,
        calls.failed,
        calls.failing.as_secs_f64(),
        calls.longest_gap.as_secs_f64()
    );
    assert!(calls.longest_gap < OUTAGE, "the application stopped answering");
}

fn wait_for_replicas(site: &Site) {
    let replicas = web::wait_for_replicas(site.lan.provisioner(), address(1), LIMIT);
    println!("\nAll replicas answer at http://{}:{}:", address(1), web::NODE_PORT);
    replicas.iter().for_each(|replica| println!("  hello from {replica}"));
}

/// Runs a command of the operator, and shows it with its output.
fn muster(site: &Site, args: &[&str]) {
    println!("$ muster {}", args.join(" "));
    print!("{}", site.provisioner.must(args));
}

fn kubectl(site: &Site, args: &[&str]) {
    println!("$ kubectl {}", args.join(" "));
    print!("{}", site.kubectl(args));
}
