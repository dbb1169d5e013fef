//! `muster up` installs seven empty machines, and logs in to none. The GPU and the build script are stand-ins, and the two
//! DGX Sparks only claim to be arm64. The fault test `spark` runs the real script and a real arm64 machine.

use super::rtx_host::{add_gpu, write_build_script};
use super::{install_on_provisioner, muster_command, operate_with};
use crate::os_update::{changed_image, versions};
use netns::must;
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, K3S};
use rig::first_install::add_empty_machines;
use rig::programs::node_image;
use rig::terminal::Terminal;
use std::process::Command;

const MACHINES: [u8; 7] = [1, 2, 3, 4, 5, 6, 7];

const BUILD_SCRIPT: &str = r#"set -e
[ "$1" != --check ] || exit 0
case $* in
'--nvidia 595 x86_64 stable') image=$IMAGE driver='"packages": {"nvidia-driver-cuda": "595.1-1"}' ;;
'--spark 580 aarch64 stable') image=$SPARK_IMAGE driver='"spark": 580' ;;
*) exit 1 ;;
esac
echo 'this build is a stand-in' >&2
cd "$(dirname "$0")/../.."
mkdir "fresh-$3"
cp -r "netboot-$3" "fresh-$3/netboot"
ln -s "$image" "fresh-$3/root.erofs"
sed -i "s/\"packages\": {}/$driver/" "fresh-$3/netboot/manifest.json"
sed "s/\"lab\"/\"${1#--}\", $driver/" "node-$3/manifest.json" >"fresh-$3/manifest.json"
printf '%s\n' "$PWD/fresh-$3/netboot" "$PWD/fresh-$3"
"#;

/// Labels copies of the parts as arm64. Byte 18 of a program is its architecture.
const ADD_ARM64: &str = r"cd dist
for part in netboot node muster-agent; do cp -r $part-x86_64 $part-aarch64; done
sed -i 's/x86_64/aarch64/' *-aarch64/manifest.json
printf '\267' | dd of=muster-agent-aarch64 bs=1 seek=18 conv=notrunc status=none";

const CLAIM_ARM64: &str = r"echo aarch64 >usr/arch; cd etc/systemd/system; mkdir muster-agent.service.d
printf '[Service]\nBindReadOnlyPaths=/usr/arch:/proc/sys/kernel/arch\n' >muster-agent.service.d/arch.conf";

#[test]
#[ignore = "soak: part of `make soak`"]
fn seven_empty_machines_are_installed_without_a_login() {
    Mode::Light.requirements().unwrap();
    let mut cluster = Cluster::temporary();
    add_empty_machines(&mut cluster, 7, None);
    cluster.machine(5).pose_as_spark();
    cluster.machine(6).pose_as_spark();
    add_gpu(cluster.machine(7));
    let _mirror = install_on_provisioner(&cluster, K3S);
    must(Command::new("bash").args(["-ec", ADD_ARM64]).current_dir(&cluster.dir));
    write_build_script(&cluster.dir.join("dist"), BUILD_SCRIPT);

    let mut command = muster_command(&cluster, &["up", "--no-doctor", "--no-kata"]);
    command.env("IMAGE", node_image().unwrap()).env("SPARK_IMAGE", changed_image(&cluster.dir, CLAIM_ARM64));
    let terminal = Terminal::start(command).unwrap();
    let has_gone_wrong = |line: &str| line.starts_with("adopt:") || line.contains("no NVIDIA driver");
    assert_eq!(operate_with(&cluster, &terminal, &MACHINES, &[], has_gone_wrong), Some(0));

    let muster = &cluster.provisioner;
    assert!(terminal.raw().contains("dgx-spark-2 gets Muster's OS with NVIDIA's driver 580"));
    assert_eq!(Config::read(&muster.config_file()).unwrap().text("image", "spark").unwrap(), "580");
    assert!(muster.status().machines.iter().all(|machine| machine.is_ready()));
    let mut versions = versions(&cluster);
    versions.sort();
    assert_eq!(versions.join(" "), "nvidia nvidia nvidia nvidia nvidia spark spark");
    assert!(!muster.status_text().contains("[image]"));
}
