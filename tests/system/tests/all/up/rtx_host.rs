//! `muster up` builds NVIDIA's driver before it installs an RTX host. The GPU and the build script are stand-ins; the fault
//! test `nvidia` runs the real script.

use super::{TABLE, add_machines, install_on_provisioner, muster_command, operate_with};
use crate::gpu_update::GPU_FILES;
use netns::must;
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, K3S};
use rig::container::Container;
use rig::programs::node_image;
use rig::terminal::Terminal;
use std::fs;
use std::path::Path;
use std::process::Command;

/// It fails the first time.
const BUILD_SCRIPT: &str = r#"set -e
[ "$1" != --check ] || exit 0
[ "$*" = '--nvidia 595 x86_64 stable' ]
cd "$(dirname "$0")/../.."
if mkdir fresh 2>/dev/null; then echo 'the stand-in does not compile' >&2; exit 1; fi
ln -s "$IMAGE" fresh/root.erofs
sed 's/"lab"/"with-driver", "packages": {"nvidia-driver-cuda": "595.1-1"}/' node-x86_64/manifest.json >fresh/manifest.json
printf '%s\n' "$PWD/netboot-x86_64" "$PWD/fresh"
"#;

/// Only its installer sees the GPU.
pub(super) fn add_gpu(machine: &Container) {
    must(Command::new("cp").args(["-r", &format!("{GPU_FILES}/sys/bus")]).arg(machine.path("sys")));
}

pub(super) fn write_build_script(dist: &Path, script: &str) {
    fs::create_dir_all(dist.join("recipes/scripts")).unwrap();
    fs::write(dist.join("recipes/scripts/fresh-images.sh"), script).unwrap();
}

#[test]
#[ignore = "soak: part of `make soak`"]
fn an_empty_rtx_host_gets_the_driver_and_a_failed_build_changes_nothing() {
    Mode::Light.requirements().unwrap();
    let mut cluster = Cluster::temporary();
    add_machines(&mut cluster, None);
    let muster = &cluster.provisioner;
    add_gpu(cluster.machine(4));
    let _mirror = install_on_provisioner(&cluster, K3S);
    write_build_script(&cluster.dir.join("dist"), BUILD_SCRIPT);

    let mut command = muster_command(&cluster, &["up", "--no-doctor", "--no-kata"]);
    command.env("IMAGE", node_image().unwrap());
    let terminal = Terminal::start(command).unwrap();
    let mut has_failed = false;
    let check_failure = |line: &str| {
        if line.contains("No machine was changed") {
            has_failed = true;
            assert!(muster.status().machines.is_empty());
            assert!(muster.must(&["image", "list"]).contains(" lab "), "the registered image stays");
        }
        false
    };
    assert_eq!(
        operate_with(&cluster, &terminal, &[1, 4], &[(TABLE, ""), (TABLE, "more")], check_failure),
        Some(0)
    );
    assert!(has_failed && terminal.raw().contains("This is experimental"));
    assert_eq!(Config::read(&muster.config_file()).unwrap().text("image", "nvidia").unwrap(), "595");
    assert!(muster.status().is_ready("rtx-host-1"));
    assert_eq!(crate::os_update::versions(&cluster), ["with-driver"; 2]);
    assert!(!muster.status_text().contains("[image]"));
}
