//! What happens in the demo. Each line on the screen is for someone who sees Muster for the first time.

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
This demo provisions the seven machines of examples/cluster.toml on a virtual LAN on this host.
The machines are containers, so they have no firmware or kernel of their own, and the DGX Sparks
have no arm64 CPU or GPU. Kata Containers is only a set of placeholder files.
k3s is replaced by a stand-in";
const FULL: &str = "that runs real etcd, Kubernetes and pods.";
const LIGHT: &str = "that runs real etcd but no pods.";
const END: &str = "
Next steps:
  scripts/demo.sh --hold     keep the cluster running, with a shell for `muster ui` and `kubectl`
  make lab                   boot the machines in QEMU with real UEFI firmware (the first build takes half an hour)
  make install               install Muster on this host for your own machines; see \"First steps\" in README.md";

/// It loses its disk.
const UNLUCKY: &str = "mini-pc-3";
/// The application has stopped answering if no request succeeds for this long.
const OUTAGE: Duration = Duration::from_secs(10);

/// `None` if this host lacks something, which was printed.
pub(crate) fn run(hold: bool) -> Option<()> {
    let has_pods = programs::kubernetes().is_some();
    println!("{BEGIN} {}\n", if has_pods { FULL } else { LIGHT });
    let mode = if has_pods { Mode::Full(KUBERNETES) } else { Mode::Light };
    mode.requirements().inspect_err(|error| eprintln!("demo: {error:#}")).ok()?;
    let cluster = Cluster::build(mode, Config::example(|_| true));
    cluster.kept().for_each(Container::disable_firewall);
    println!("The keys and images are ready (muster init, muster image build). Starting the provisioner:");
    println!("$ muster serve");
    cluster.provisioner.serve();
    muster(&cluster, &["admission", "open", "--for", "30m"]);

    println!(
        "\nPowering on all machines. The mini PCs have empty disks, so Muster installs them automatically."
    );
    let mut screen = Screen::new();
    cluster.power_on();
    create_cluster(&cluster, &mut screen);
    let client = has_pods.then(|| start_application(&cluster));
    replace_server(&cluster, &mut screen);
    if let Some(client) = client {
        report(&cluster, client);
    }

    println!("\nStopping the provisioner. The nodes still report their status directly:");
    cluster.provisioner.stop();
    muster(&cluster, &["status"]);
    println!("\nThe demo finished in {:.0} s.", screen.seconds());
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
    println!("\nThe DGX Sparks and the RTX host keep their own OS. Muster adopts them over SSH:");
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
    println!("\n$ muster kubeconfig");
    rig::or_panic(cluster.provisioner.kubeconfig(&[]));
    kubectl(cluster, &["get", "nodes"]);
    println!("\nDeploying a web application with six replicas and a disruption budget:");
    println!("$ kubectl apply -f tests/rig/src/clients/web.yaml");
    print!("{}", cluster.apply(web::MANIFEST));
    println!("\nWhile it starts, Muster checks pods, DNS, the pod network and Services on every node:");
    muster(cluster, &["verify"]);
    wait_for_replicas(cluster);
    println!("From now on, a client sends it ten requests per second.");
    Client::start(cluster.lan.provisioner(), &[address(1)])
}

fn replace_server(cluster: &Cluster, screen: &mut Screen) {
    screen.until(cluster, "the last join has ended", Status::is_settled);
    println!(
        "\nCutting the power to {UNLUCKY} and replacing its disk. Two of three servers keep the cluster running."
    );
    let unlucky = cluster.container(UNLUCKY);
    unlucky.power_off();
    unlucky.empty_disk();
    unlucky.power_on();
    screen.until(cluster, "the empty disk was noticed", |status| {
        let state = status.machine(UNLUCKY).and_then(|machine| machine.state.as_deref());
        !matches!(state, Some("ready" | "degraded" | "installed" | "joining"))
    });
    println!("It is still an etcd member, so Muster reinstalls it only when you ask:");
    muster(cluster, &["node", "reinstall", UNLUCKY, "--yes"]);
    screen.until(cluster, "the server has rejoined", Status::is_settled);
}

fn report(cluster: &Cluster, client: Client) {
    wait_for_replicas(cluster);
    let calls = client.end();
    println!(
        "\nThe client sent {} requests without retries. {} failed in the {:.0} s during which Kubernetes still routed to the\n\
         lost replica. The longest gap between responses was {:.1} s.",
        calls.sent,
        calls.failed,
        calls.failing.as_secs_f64(),
        calls.longest_gap.as_secs_f64()
    );
    assert!(calls.longest_gap < OUTAGE, "the application stopped responding");
}

fn wait_for_replicas(cluster: &Cluster) {
    let replicas = web::wait_for_replicas(cluster.lan.provisioner(), address(1));
    println!("\nAll replicas respond at http://{}:{}:", address(1), web::NODE_PORT);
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
