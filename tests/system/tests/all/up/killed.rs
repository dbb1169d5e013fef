//! `muster up` is killed at each new step and question, and run again. Once, the provisioner is killed, too.

use super::{TABLE, add_machines, install_on_provisioner, muster_command, operate};
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, K3S, name};
use rig::lan::address;
use rig::terminal::Terminal;
use rig::wait::LIMIT;
use std::collections::BTreeSet;
use std::fs;

/// Such a model must not become part of `cluster.toml`, nor a command for the terminal.
const MODEL: &str = "11JN\x1b]0;owned\x07\"\n[[machine]]";

#[test]
#[ignore = "slow; needs machines, sfdisk"]
fn killed_at_each_step_it_creates_one_cluster_and_installs_nothing_twice() {
    Mode::Light.requirements().unwrap();
    let mut cluster = Cluster::temporary();
    add_machines(&mut cluster, None);
    cluster.machine(4).put("sys/class/dmi/id/product_name", MODEL.as_bytes());
    let muster = &cluster.provisioner;
    let _mirror = install_on_provisioner(&cluster, K3S);
    // The machines have no /dev/kvm.
    let up = |options: &[&str]| muster_command(&cluster, &[&["up", "--no-kata"], options].concat());
    let scripted = |options: &[&str]| muster.finish("muster up", up(options), LIMIT).unwrap();
    let refused = scripted(&[]);
    assert!(refused.code == Some(2) && refused.stderr.contains("hint: --yes"), "{refused:?}");
    assert!(!muster.config_file().exists());

    // Enter dismisses no machine. The range is typed too small, so only the LAN shows that the first address is in it. The
    // second one is the DHCP server's own. A "y" erases nothing.
    let answers = [
        ("Are these all yours", ""),
        ("DHCP range", "100-120"),
        (TABLE, "1 address 10.77.0.150"),
        (TABLE, "2 address 10.77.0.2"),
        (TABLE, ""),
        (TABLE, "1 address auto"),
        (TABLE, "2 address auto"),
        (TABLE, "failover default"),
        ("Type \"erase", "y"),
    ];
    let (mut seen, mut screens, mut trusts) = (BTreeSet::new(), String::new(), BTreeSet::new());
    let code = loop {
        // These checks listen for seconds.
        let options: &[&str] =
            if screens.contains("Starting the provisioner") { &["--no-doctor"] } else { &[] };
        let terminal = Terminal::start(up(options)).unwrap();
        let is_step = |line: &str| {
            ["==> ", "Wrote ", "Added ", "Name ", "Type ", "Open ", "SSH ", TABLE]
                .iter()
                .any(|it| line.starts_with(it))
        };
        let answers = if screens.contains("is in use") { &answers[7..] } else { &answers[..] };
        let code = operate(&cluster, &terminal, answers, |line| {
            // A question is the same with its answer.
            let step = line.split(['[', ':']).next().unwrap_or(line).trim();
            (is_step(line) || line.ends_with("installing")) && seen.insert(step.to_owned())
        });
        terminal.program.kill();
        assert!(!terminal.raw().contains("\x1b]0;"), "{:?}", terminal.raw());
        let screen = terminal.lines().join("\n");
        if screen.contains("==> Waiting") && !screens.contains("==> Waiting") {
            muster.end_background_service(nix::sys::signal::SIGKILL);
        }
        assert!(!(screens.contains("Added ") && screen.contains("Type \"erase")), "the answer was lost");
        screens.push_str(&screen);
        trusts.extend(fs::read(muster.state("trust")));
        if let Some(code) = code {
            break code;
        }
    };
    assert_eq!((code, trusts.len()), (0, 1));
    assert!(seen.len() >= 17, "{seen:?}");
    for text in
        ["is in the range of the DHCP server", "10.77.0.2 is in use", "partition 3: NTFS", "recovery.key"]
    {
        assert!(screens.contains(text), "{text}");
    }

    let mut config = Config::read(&muster.config_file()).unwrap();
    assert_eq!(config.declared().len(), 4);
    assert_eq!(fs::read_to_string(muster.config_file()).unwrap().matches("traefik.yaml").count(), 1);
    assert_eq!(config.get("k3s", "fast_failover"), Some(&false.into()));
    for n in 1..=4 {
        let (entry, is_server) = (config.machine(&name(n)), n <= 3);
        assert_eq!(entry["role"].as_str(), Some(if is_server { "server" } else { "worker" }));
        assert_eq!(
            entry.get("address").and_then(|it| it.as_str()),
            is_server.then_some(&*format!("{}/24", address(n)))
        );
        // An install that has lost its provisioner starts again, so only complete ones count.
        assert_eq!(cluster.machine(n).count("agent.log", "step mark done"), 1, "machine {n}");
    }
    assert_eq!(muster.json(&["status", "-o", "json"])["etcd"]["members"].as_array().unwrap().len(), 3);
    // On a complete cluster, it needs no terminal and changes nothing.
    let (file, again) = (fs::read(muster.config_file()).unwrap(), scripted(&["--no-doctor"]));
    assert!(again.code == Some(0) && !again.stderr.contains("muster image build"), "{again:?}");
    assert_eq!(fs::read(muster.config_file()).unwrap(), file);
}
