//! The Debian package is made and installed in a clean Debian, in a mount namespace of its own. `package.sh` has the checks.

use netns::{must, require};
use rig::programs::{built, debian_machine, strip};
use std::fs;
use std::path::Path;
use std::process::Command;

const REPO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

#[test]
#[ignore = "slow; needs machines, dpkg-deb, zstd"]
#[cfg(target_arch = "x86_64")]
fn the_packages_carry_their_licences_and_leave_the_administrators_files() {
    require(&["dpkg-deb", "strip", "unshare", "zstd"]);
    let system = debian_machine().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let (dist, packages) = (folder.path().join("dist"), folder.path().join("packages"));
    let notices = dist.join("notices");
    fs::create_dir_all(&notices).unwrap();
    for program in ["muster", "muster-agent"] {
        strip(program, &dist.join(format!("{program}-x86_64")));
        let script = format!(
            ". scripts/lib.sh && program_notices {program} x86_64 rustc >\"$0/{program}-x86_64.txt\""
        );
        must(Command::new("bash").current_dir(REPO).args(["-c", &script]).arg(&notices));
    }
    // The package only copies these, so stand-ins are enough.
    for program in ["muster-aarch64", "muster-agent-aarch64"] {
        fs::write(dist.join(program), "a stand-in").unwrap();
    }
    for part in ["netboot-x86_64", "node-x86_64", "netboot-aarch64", "node-aarch64"] {
        fs::create_dir(dist.join(part)).unwrap();
        fs::write(dist.join(part).join("manifest.json"), r#"{"packages": {"libc6": "2.41-12"}}"#).unwrap();
    }
    for script in ["install.sh", "uninstall.sh"] {
        fs::copy(Path::new(REPO).join("scripts").join(script), dist.join(script)).unwrap();
    }
    let mut service = Command::new("install");
    service.current_dir(format!("{REPO}/packages/muster/usr/lib")).arg("-Dt").arg(dist.join("service"));
    must(service.args(["systemd/system/muster.service", "sysusers.d/muster.conf"]));
    let mut agent_package = Command::new(format!("{REPO}/scripts/agent-package.sh"));
    must(agent_package.arg("x86_64").args([&dist.join("muster-agent-x86_64"), &dist]));
    let mut package = Command::new(format!("{REPO}/scripts/package.sh"));
    package.args([&dist, &packages]).arg(built("examples/manuals"));
    for part in ["images-x86_64", "images-aarch64", "muster-aarch64", "muster-agent-aarch64"] {
        fs::write(notices.join(format!("{part}.txt")), part).unwrap();
    }
    must(&mut package);
    let contents = fs::read_to_string(packages.join("contents.txt")).unwrap();
    assert!(contents.contains("crate clap 4.") && contents.ends_with("debian libc6 2.41-12\n"), "{contents}");
    let mut test = Command::new("unshare");
    test.args(["--net", &format!("{REPO}/tests/system/clean-root.sh")]).arg(&system);
    must(test.arg(format!("{REPO}/tests/system/package.sh")).args([&dist, &packages]));
}
