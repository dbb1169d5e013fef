//! Without Flannel, no node is ready until the operator installs a CNI plugin, which needs the kubeconfig.

use super::muster_command;
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::programs::KUBERNETES;
use rig::terminal::Terminal;
use rig::wait::LIMIT;

#[test]
#[ignore = "soak: part of `make soak`"]
fn the_kubeconfig_is_written_before_a_node_is_ready() {
    let mut config = Config::new(1, 0);
    config.set("k3s", "extra", toml::toml! { flannel-backend = "none" });
    let cluster = Cluster::new(Mode::Full(KUBERNETES), config);
    let terminal = Terminal::start(muster_command(&cluster, &["up", "--no-doctor"])).unwrap();
    for question in ["Open a discovery window", "SSH login", "webhook URL"] {
        cluster.wait(question, || terminal.raw().contains(question));
        terminal.enter("");
    }
    cluster.power_on();

    cluster.wait("it asks for a CNI plugin", || terminal.raw().contains("until you install a CNI plugin"));
    cluster.wait("kubectl lists the node", || cluster.kubectl(&["get", "nodes"]).contains("NotReady"));
    assert!(!cluster.provisioner.status().is_ready(&name(1)));
    // A plugin's pod would write such a file.
    cluster.machine(1).run(
        "cd $(dirname $(find /run -maxdepth 4 -name cni.template))
        sed 's|{{[^}]*}}|10.42.0.0/24|' cni.template >own.conflist; mkdir -p cni; cp own.conflist cni",
    );
    let ended = terminal.program.wait(LIMIT).unwrap();
    println!("{}", terminal.lines().join("\n"));
    assert!(ended.is_some_and(|status| status.success()));
}
