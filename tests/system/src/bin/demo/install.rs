//! Runs `muster up` on a terminal, accepts its defaults, and shows the dialogue.

use rig::cluster::Cluster;
use rig::config::{Config, K3S};
use rig::dialogue::{POWER_ON, Shown, TABLE, converse};
use rig::first_install::{
    ADOPTED, add_real_agent, equip_adopted_hosts, install_on_provisioner, muster_command,
};
use rig::lan::address;
use rig::or_panic;
use rig::programs::KUBERNETES;
use rig::terminal::Terminal;
use rig::wait::wait;
use serde_json::Value;
use std::fs;
use std::time::Instant;

/// Besides the three SSH logins, the erase of Windows and the name of the RTX host.
const MAX_PROMPTS: usize = 12;
const RTX_HOST: &str = "rtx-host";
/// Name, class and architecture.
const OWNERS_MACHINES: [&str; 7] = [
    "dgx-spark-1 dgx-spark aarch64",
    "dgx-spark-2 dgx-spark aarch64",
    "mini-pc-1 mini-pc x86_64",
    "mini-pc-2 mini-pc x86_64",
    "mini-pc-3 mini-pc x86_64",
    "mini-pc-4 mini-pc x86_64",
    "rtx-host rtx-host x86_64",
];

pub(crate) fn run_muster_up(cluster: &Cluster, has_pods: bool) {
    // The stand-in has real Kubernetes only in this version.
    let k3s = if has_pods { KUBERNETES } else { K3S };
    let _mirror = install_on_provisioner(cluster, k3s);
    or_panic(create_ssh_key(cluster));

    println!("The demo types one name, and otherwise presses Enter wherever a question has a default.");
    println!("`~` is the operator's home directory, which is temporary.\n\n$ muster up --k3s {k3s}");
    let home = cluster.provisioner.dir.to_string_lossy();
    let print_line = |line: &str| println!("{}", line.replace(&*home, "~"));
    let terminal = or_panic(Terminal::start(muster_command(cluster, &["up", "--k3s", k3s])));
    let logins = ADOPTED.map(|n| format!("admin@{}", address(n)));
    let rename = format!("7 name {RTX_HOST}");
    let mut answers = vec![(TABLE, rename.as_str())];
    answers.extend(logins.iter().map(|login| ("SSH login", login.as_str())));
    let mut printed = 0;
    let mut prompts = 0;
    let mut accepted = None;
    let mut until_ready = None;
    let code = or_panic(converse(cluster, &terminal, &[1, 2, 3, 4], &answers, |shown| {
        match shown {
            Shown::Question(question) => {
                prompts += 1;
                accepted = question.starts_with(TABLE).then(Instant::now).or(accepted);
            }
            Shown::Line(line) => {
                print_line(line);
                printed += 1;
                prompts += usize::from(line == POWER_ON);
                // The doctor only listens for some seconds, which leaves time for this.
                if line.ends_with("(muster doctor)") {
                    equip_adopted_hosts(cluster);
                    // Only adoption runs this file. In the boot image, a debug build would take a minute to compress.
                    add_real_agent(&cluster.dir.join("dist"));
                }
                if line.starts_with("==> Writing the kubeconfig") {
                    until_ready = accepted.map(|accepted| accepted.elapsed());
                }
            }
        }
        false
    }));
    wait("all output of `muster up` is read", || terminal.is_closed());
    terminal.lines().iter().skip(printed).for_each(|line| print_line(line));
    assert_eq!(code, Some(0), "`muster up` has failed");
    assert!(prompts <= MAX_PROMPTS + answers.len() + 1, "`muster up` has asked {prompts} questions");
    let config = or_panic(Config::read(&cluster.provisioner.config_file()));
    assert_eq!(config.declared().len(), 7, "a machine is missing in cluster.toml");
    assert_eq!(config.get("k3s", "fast_failover"), Some(&true.into()));
    let seconds = until_ready.expect("the kubeconfig is written when all are ready").as_secs();
    println!("All 7 machines were ready {seconds} s after the table was accepted.\n");
}

/// The operator can log in to the hosts that keep their OS, and `muster up` finds the key for the other nodes.
fn create_ssh_key(cluster: &Cluster) -> anyhow::Result<()> {
    let provisioner = &cluster.provisioner;
    provisioner.create_login()?;
    cluster.kept().for_each(|host| host.trust(provisioner));
    fs::create_dir(provisioner.dir.join(".ssh"))?;
    Ok(fs::write(provisioner.dir.join(".ssh/id_ed25519.pub"), provisioner.public_key()?)?)
}

/// Muster has detected the classes. Nobody has declared them.
pub(crate) fn assert_classes(cluster: &Cluster) {
    let status = cluster.provisioner.json(&["status", "-o", "json"]);
    let describe = |it: &Value| {
        [&it["name"], &it["class"]["detected"], &it["architecture"]]
            .map(|word| word.as_str().unwrap_or("?"))
            .join(" ")
    };
    let mut machines: Vec<_> = status["machines"].as_array().into_iter().flatten().map(describe).collect();
    machines.sort();
    assert_eq!(machines, OWNERS_MACHINES);
}

/// Six nodes run sandboxes. The RTX host does not, and is reserved for GPU pods.
pub(crate) fn assert_roles(cluster: &Cluster) {
    let mut nodes = Vec::new();
    wait("Kubernetes lists the nodes", || {
        nodes = cluster.get(&["nodes"])["items"].as_array().cloned().unwrap_or_default();
        !nodes.is_empty()
    });
    assert_eq!(nodes.len(), 7);
    assert!(nodes.iter().any(|node| node["metadata"]["name"] == RTX_HOST));
    for node in nodes {
        let is_rtx_host = node["metadata"]["name"] == RTX_HOST;
        let has_kata = node["metadata"]["labels"]["katacontainers.io/kata-runtime"] == "true";
        assert_eq!(has_kata, !is_rtx_host, "{node}");
        assert_eq!(node["spec"]["taints"].to_string().contains("nvidia.com/gpu"), is_rtx_host, "{node}");
    }
}
