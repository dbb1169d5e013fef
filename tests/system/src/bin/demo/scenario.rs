//! What happens in the demo. Each line on the screen is for somebody who sees Muster for the first time.

use crate::screen::Screen;
use crate::shell;
use rig::clients::web::{self, Client};
use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::container::Container;
use rig::lan::address;
use rig::programs::{self, KUBERNETES};
use rig::status::{Machine, Status};
use std::time::Duration;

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

/// `None` if this host lacks something, which was printed.
pub(crate) fn run(hold: bool) -> Option<()> {
    let has_pods = programs::kubernetes().is_some();
    println!("{BEGIN} {}\n", if has_pods { FULL } else { LIGHT });
    let cluster = Cluster::build(
        if has_pods { Mode::Full(KUBERNETES) } else { Mode::Light },
        Config::example(|_| true),
    )?;
    cluster.kept().for_each(Container::disable_firewall);
    println!("The provisioner has its keys and images (muster init, muster image build). Now it starts:");
    println!("$ muster serve");
    cluster.provisioner.serve();
    muster(&cluster, &["admission", "open", "--for", "30m"]);

    println!(
        "\nAll machines are switched on. The mini PCs have empty disks: Muster installs them by itself."
    );
    let mut screen = Screen::new();
    cluster.power_on();
    create_cluster(&cluster, &mut screen);
    let client = has_pods.then(|| start_application(&cluster));
    replace_server(&cluster, &mut screen);
    if let Some(client) = client {
        report(&cluster, client);
    }

    println!("\nThe provisioner is switched off. The machines answer by themselves:");
    cluster.provisioner.stop();
    muster(&cluster, &["status"]);
    println!("\nThat was all, in {:.0} s.", screen.seconds());
    if hold {
        cluster.provisioner.serve();
        shell::hold(&cluster);
    }
    println!("{END}");
    Some(())
}

fn create_cluster(cluster: &Cluster, screen: &mut Screen) {
    screen
        .until(cluster, "the first server is ready", |status| status.machines.iter().any(Machine::is_ready));
    println!("\nThe DGX Sparks and the RTX host keep their system. Muster adds them over SSH:");
    std::thread::scope(|scope| {
        for machine in cluster.kept() {
            println!("$ muster adopt {} --ssh admin@{} --yes", machine.name, address(machine.n));
            scope.spawn(|| cluster.adopt(machine));
        }
        screen
            .until(cluster, "all machines are ready", |status| status.machines.iter().all(Machine::is_ready));
        let count = cluster.containers.len();
        println!("All {count} machines are ready, {:.0} s after power-on.\n", screen.seconds());
    });
    muster(cluster, &["status"]);
}

fn start_application(cluster: &Cluster) -> Client {
    println!();
    muster(cluster, &["kubeconfig"]);
    kubectl(cluster, &["get", "nodes"]);
    println!("\nA web application gets six replicas and a disruption budget:");
    println!("$ kubectl apply -f tests/rig/src/clients/web.yaml");
    print!("{}", cluster.apply(web::MANIFEST));
    println!("\nMeanwhile Muster checks pods, DNS, the pod network and Services on every node:");
    muster(cluster, &["verify"]);
    wait_for_replicas(cluster);
    println!("From now on, a client calls it ten times a second.");
    Client::start(cluster.lan.provisioner(), &[address(1)])
}

fn replace_server(cluster: &Cluster, screen: &mut Screen) {
    screen.until(cluster, "the last join has ended", Status::is_settled);
    println!("\n{UNLUCKY} loses its power and its disk. The cluster continues with two of three servers.");
    let unlucky = cluster.container(UNLUCKY);
    unlucky.power_off();
    unlucky.empty_disk();
    unlucky.power_on();
    screen.until(cluster, "the empty disk was noticed", |status| {
        let state = status.machine(UNLUCKY).and_then(|machine| machine.state.as_deref());
        !matches!(state, Some("ready" | "degraded" | "installed" | "joining"))
    });
    println!("Muster does not reinstall a server without being asked, because etcd still counts on it:");
    println!("$ muster node reinstall {UNLUCKY} --yes");
    // On a busy host, another server may miss one health check just now. The command is then refused.
    rig::wait::wait("the reinstall is accepted", || {
        cluster.provisioner.succeeds(&["node", "reinstall", UNLUCKY, "--yes"])
    });
    screen.until(cluster, "it is back", Status::is_settled);
}

fn report(cluster: &Cluster, client: Client) {
    wait_for_replicas(cluster);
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

fn wait_for_replicas(cluster: &Cluster) {
    let replicas = web::wait_for_replicas(cluster.lan.provisioner(), address(1));
    println!("\nAll replicas answer at http://{}:{}:", address(1), web::NODE_PORT);
    replicas.iter().for_each(|replica| println!("  hello from {replica}"));
}

/// Runs a command of the operator, and shows it with its output.
fn muster(cluster: &Cluster, args: &[&str]) {
    println!("$ muster {}", args.join(" "));
    print!("{}", cluster.provisioner.must(args));
}

fn kubectl(cluster: &Cluster, args: &[&str]) {
    println!("$ kubectl {}", args.join(" "));
    print!("{}", cluster.kubectl(args));
}
