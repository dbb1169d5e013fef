//! Commands say when a GPU machine has no driver, or one whose CUDA does not start. The GPU and libcuda are stand-ins.

use super::rtx_host::add_gpu;
use netns::must;
use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::container::Disk;
use rig::dialogue::{Shown, TABLE, converse};
use rig::first_install::{ADD_GPU, add_undeclared};
use rig::terminal::Terminal;
use rig::wait::LIMIT;
use std::fs::File;
use std::process::Command;

const LIBCUDA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../nvidia/libcuda.c");

#[test]
#[ignore = "soak: part of `make soak`"]
fn verify_calls_a_stand_in_libcuda_on_an_adopted_node() {
    const HOST: &str = "mini-pc-4";
    let mut config = Config::new(1, 1);
    let declared = config.machine(HOST);
    declared.retain(|key, _| !["address", "install"].contains(&key));
    declared.extend([("os".into(), "keep".into()), ("class".into(), "rtx-host".into())]);
    let cluster = Cluster::new(Mode::Light, config);
    let host = cluster.container(HOST);
    host.disable_firewall();
    cluster.power_on();
    // The GPU comes later, because it never becomes usable without pods, which `muster adopt` would report.
    cluster.adopt(host);
    host.run(&format!("{ADD_GPU}; systemctl restart muster-agent"));
    cluster.wait_for(HOST, "the agent reports a GPU", |it| it.evidence["gpu"].is_object());

    let library = cluster.dir.join("libcuda.so.1");
    for (init, result, detail) in [
        ("0", "passed", "cuInit found 1 GPU"),
        ("3", "failed", "cuInit failed with error 3 (CUDA_ERROR_NOT_INITIALIZED)"),
        ("raise(SIGSEGV)", "failed", "crashed with signal: 11"),
        ("pause()", "failed", "cuInit did not return within 30 s"),
    ] {
        must(
            Command::new("cc")
                .args(["-shared", "-fPIC", "-DGPUS=1", &format!("-DINIT={init}"), LIBCUDA, "-o"])
                .arg(&library),
        );
        must(
            host.inside("sh").args(["-c", "cat >/usr/lib/libcuda.so.1"]).stdin(File::open(&library).unwrap()),
        );
        let said = cluster.provisioner.run(&["verify", "-o", "json"], LIMIT).unwrap();
        let report: serde_json::Value = serde_json::from_str(&said.stdout).expect(&said.stderr);
        let checks =
            Vec::from_iter(report["checks"].as_array().unwrap().iter().filter(|it| it["check"] == "cuda"));
        let [cuda] = checks[..] else { panic!("{report}") };
        cluster.note(&format!("with a stand-in for libcuda: {cuda}"));
        assert!(
            cuda["node"] == HOST && cuda["result"] == result && cuda["detail"].to_string().contains(detail)
        );
        assert_eq!(report["result"] == "failed", result == "failed");
    }
}

#[test]
#[ignore = "soak: part of `make soak`"]
fn grow_and_add_warn_if_the_file_has_a_driver_that_the_image_lacks() {
    const WARNING: &str = "no NVIDIA driver for the GPU of rtx-host-1";
    let mut config = Config::new(1, 0);
    config.set("image", "nvidia", "595");
    let mut cluster = Cluster::start(Mode::Light, config);
    cluster.provisioner.must(&["discovery", "open"]);
    for n in [2, 3] {
        let machine = add_undeclared(&mut cluster, n, Disk::Blank, None);
        add_gpu(machine);
        machine.netboot();
        machine.power_on();
    }
    let muster = &cluster.provisioner;
    let terminal = Terminal::start(muster.muster(&["cluster", "grow"])).unwrap();
    let mut tables = 0;
    let is_second_table = |shown: Shown<'_>| {
        tables += usize::from(matches!(shown, Shown::Question(line) if line.starts_with(TABLE)));
        tables == 2
    };
    converse(&cluster, &terminal, &[], &[(TABLE, "1 worker")], is_second_table).unwrap();
    let screen = terminal.lines().join("\n");
    println!("{screen}");
    assert!(screen.contains(WARNING) && !screen.contains("gets Muster's OS with NVIDIA's driver"));
    drop(terminal);

    let row = screen.lines().find(|line| line.starts_with("1  rtx-host-1")).unwrap();
    let key = row.split_whitespace().next_back().unwrap();
    let added = muster.check(&["node", "add", "rtx-host-1", "--key", key, "--os", "muster"], LIMIT).unwrap();
    assert!(added.stderr.contains(WARNING), "{}", added.stderr);
}
