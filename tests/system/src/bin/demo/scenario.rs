//! What happens in the demo. Each line on the screen is for someone who sees Muster for the first time.

use crate::screen::Screen;
use crate::{install, shell};
use nix::sys::signal::SIGTERM;
use rig::clients::api::Api;
use rig::clients::api_pause::{self, ApiClient};
use rig::clients::web::{self, Client};
use rig::cluster::{Cluster, Mode};
use rig::first_install::{ADOPTED, add_seven_machines};
use rig::lan::address;
use rig::programs::{self, KUBERNETES};
use rig::status::Status;
use rig::vip::VIP;
use rig::wait::wait;
use std::net::Ipv4Addr;
use std::time::Duration;

const BEGIN: &str = "\
This demo provisions seven machines on a virtual LAN on this host: four mini PCs, one of them with
Windows on its disk, and two DGX Sparks and an RTX host that keep their own OS. They are containers.
- A mini PC starts only after it has fetched its boot file by PXE and TFTP. No firmware runs that
  file: the installer runs on this host's kernel, and takes the cluster's public keys from it.
- The Sparks show a Spark's recorded hardware and architecture, but run Debian and this host's programs.
- Kata Containers, KVM and the GPUs are only placeholder files.
- k3s is replaced by a stand-in";
const FULL: &str = "that runs real etcd, Kubernetes and pods.";
const LIGHT: &str = "that runs real etcd but no pods. No machine shows a GPU.";
const FAILOVER: &str = "\
Kubernetes sends a dead node its share of the requests for 20 s. That becomes about 40 s if the node
also ran Kubernetes' controllers, as the first server usually does. See \"Failover\" in docs/cluster.md.";
const END: &str = "
Next steps:
  scripts/demo.sh --hold     keep the cluster running, with a shell for `muster ui` and `kubectl`
  make lab                   boot the machines in QEMU with real UEFI firmware (the first build takes half an hour)
  make install               install Muster on this host for your own machines; see \"First steps\" in README.md";

/// The client reaches the application through this worker.
const ENTRANCE: Ipv4Addr = address(ADOPTED[0]);
/// The application has stopped answering if no request succeeds for this long.
const OUTAGE: Duration = Duration::from_secs(10);

/// `None` if this host lacks something, which was printed.
pub(crate) fn run(hold: bool) -> Option<()> {
    let has_pods = programs::kubernetes().is_some();
    println!("{BEGIN} {}\n", if has_pods { FULL } else { LIGHT });
    let mode = if has_pods { Mode::Full(KUBERNETES) } else { Mode::Light };
    let kubernetes = mode.requirements().inspect_err(|error| eprintln!("demo: {error:#}")).ok()?;
    let mut cluster = Cluster::temporary();
    add_seven_machines(&mut cluster, kubernetes.as_ref());
    install::run_muster_up(&cluster, has_pods);
    muster(&cluster, &["status"]);
    let client = has_pods.then(|| start_application(&cluster));
    replace_server(&cluster, has_pods);
    if let Some(client) = client {
        report(&cluster, client);
    }

    println!("\nStopping the provisioner. The nodes still report their status directly:");
    cluster.provisioner.end_background_service(SIGTERM);
    muster(&cluster, &["status"]);
    println!("\nThe demo finished in {} s.", cluster.elapsed().as_secs());
    if hold {
        cluster.provisioner.serve();
        shell::hold(&cluster);
    }
    println!("{END}");
    std::thread::scope(|scope| {
        for machine in cluster.containers.drain(..) {
            scope.spawn(|| drop(machine));
        }
    });
    Some(())
}

fn start_application(cluster: &Cluster) -> Client {
    install::assert_classes(cluster);
    install::assert_roles(cluster);
    println!("\nDeploying a web application with six replicas and a disruption budget:");
    println!("$ kubectl apply -f tests/rig/src/clients/web.yaml");
    print!("{}", cluster.apply(web::MANIFEST));
    wait_for_replicas(cluster);
    println!("From now on, a client sends it ten requests per second.");
    Client::start(cluster.lan.provisioner(), &[ENTRANCE])
}

fn replace_server(cluster: &Cluster, has_pods: bool) {
    let mut screen = Screen::new(&cluster.provisioner.status());
    screen.until(cluster, "the last join has ended", Status::is_settled);
    let api = has_pods.then(|| {
        cluster.apply(&api_pause::format_objects());
        rig::or_panic(Api::new(&cluster.provisioner))
    });
    let start_writer = || api.as_ref().map(|api| ApiClient::start(cluster.lan.provisioner(), api));
    let writer = start_writer();
    let unlucky = cluster.machine(find_vip_holder(cluster));
    let name = unlucky.name.as_str();
    println!(
        "\nCutting the power to {name}, which holds the API's virtual IP {VIP}, and replacing its disk."
    );
    // Otherwise, its programs would still run when its address has gone.
    unlucky.freeze();
    unlucky.power_off();
    unlucky.empty_disk();
    println!("The virtual IP has moved to {}.", cluster.machine(find_vip_holder(cluster)).name);
    println!("  [{}]", unlucky.netboot());
    unlucky.power_on();
    if let Some(writer) = writer {
        let pause = writer.measure().0.as_secs_f64();
        println!("The Kubernetes API paused for {pause:.1} s, measured with ten writes per second.");
        kubectl(cluster, &["get", "nodes", "-L", "katacontainers.io/kata-runtime"]);
    }
    let writer = start_writer();
    screen.until(cluster, "the empty disk was noticed", |status| {
        let state = status.machine(name).and_then(|machine| machine.state.as_deref());
        !matches!(state, Some("ready" | "degraded" | "installed" | "joining"))
    });
    println!("\n{name} is still an etcd member, so Muster reinstalls it only when you ask:");
    muster(cluster, &["node", "reinstall", name, "--yes"]);
    screen.until(cluster, "the server has rejoined", Status::is_settled);
    if let Some(writer) = writer {
        let pause = writer.measure().0.as_secs_f64();
        println!("During the replacement, the API's longest pause was {pause:.1} s.");
    }
}

fn find_vip_holder(cluster: &Cluster) -> u8 {
    let mut holders = Vec::new();
    wait("one server has the virtual IP", || {
        holders = cluster.vip_holders();
        holders.len() == 1
    });
    holders[0]
}

fn report(cluster: &Cluster, client: Client) {
    wait_for_replicas(cluster);
    let calls = client.end();
    let (in_burst, burst) = calls.largest_burst;
    println!(
        "\nThe client sent {} requests without retries. {in_burst} failed within {:.0} s, and {} at other times.\n\
         The longest gap between responses was {:.1} s.\n{FAILOVER}",
        calls.sent,
        burst.as_secs_f64(),
        calls.failed - in_burst,
        calls.longest_gap.as_secs_f64()
    );
    assert!(calls.longest_gap < OUTAGE, "the application stopped responding");
}

fn wait_for_replicas(cluster: &Cluster) {
    let replicas = web::wait_for_replicas(cluster.lan.provisioner(), ENTRANCE);
    println!("\nAll replicas respond at http://{ENTRANCE}:{}:", web::NODE_PORT);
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
