//! Kills `muster-agent adopt` and `muster-agent leave` before every change of a file, and runs them again. The result
//! must be the same each time.

use super::{assert_same, lay_out, system};
use muster_protocol::ids::ClusterId;
use muster_protocol::keys::SecretKey;
use muster_protocol::signed::Trust;
use muster_protocol::wire;
use rig::config::Config;
use rig::container::{Container, Disk};
use rig::lan::Lan;
use rig::login::write_script;
use rig::programs::{strip, temporary_dir};
use std::fs;
use std::path::Path;

/// System calls that change a file or a directory. strace counts each on its own.
const CHANGES: [&str; 7] = ["mkdir", "rename", "symlink", "unlink", "unlinkat", "rmdir", "fchmod"];
const KEY: &str = "var/lib/muster/node.key";

#[test]
#[ignore = "slow; needs namespaces, ethtool, strace"]
fn after_a_kill_at_any_step_the_same_command_ends_in_the_same_state() {
    netns::require(&["ethtool", "strace", "strip"]);
    // In memory, because everything is flushed to the disk each time.
    let folder = tempfile::tempdir_in("/dev/shm").unwrap();
    // Docker mounts /dev/shm with `noexec`.
    let programs = temporary_dir();
    let agent = programs.path().join("muster-agent");
    strip("muster-agent", &agent);
    let systemctl = programs.path().join("systemctl");
    write_script(&systemctl, "").unwrap();
    let lan = Lan::new(folder.path()).unwrap();
    let machine =
        Container::new(&lan, folder.path(), &Config::new(0, 1).declared()[0], 4, Disk::Seeded).unwrap();
    empty(&machine, &systemctl);
    let run = |verb: &str, killed_at: Option<(&str, usize)>| run(&machine, &agent, verb, killed_at);

    let before = system(&machine);
    assert!(run("adopt", None));
    let mut adopted = system(&machine);
    // Each `adopt` makes another key.
    adopted.remove(Path::new(KEY));
    assert!(run("leave", None));
    assert_same(&system(&machine), &before, "undisturbed");

    let (mut adopts, mut leaves) = (0, 0);
    for call in CHANGES {
        let mut at = 1;
        while !run("adopt", Some((call, at))) {
            assert!(run("adopt", None));
            let mut now = system(&machine);
            assert_eq!(now.remove(Path::new(KEY)).unwrap().2.len(), 32);
            assert_same(&now, &adopted, &format!("adopted after a kill at {call} {at}"));
            empty(&machine, &systemctl);
            (at, adopts) = (at + 1, adopts + 1);
        }
        // Adopting it again completes a half-finished leave, too.
        for (again, expected) in [("leave", &before), ("adopt", &adopted)] {
            assert!(run("adopt", None));
            at = 1;
            while !run("leave", Some((call, at))) {
                // Nothing is left to undo if it was killed after its last change.
                run(again, None);
                let mut now = system(&machine);
                if again == "adopt" {
                    now.remove(Path::new(KEY));
                }
                assert_same(&now, expected, &format!("{again} after leave was killed at {call} {at}"));
                assert!(run("adopt", None));
                (at, leaves) = (at + 1, leaves + 1);
            }
        }
    }
    println!("killed {adopts} times while adopting, {leaves} times while leaving");
    assert!(adopts > 20 && leaves > 20, "{adopts} {leaves}");
}

/// Makes the machine's files again, as they are before `adopt`.
fn empty(machine: &Container, systemctl: &Path) {
    fs::remove_dir_all(&machine.dir).unwrap();
    lay_out(machine, systemctl);
    machine.put("trust", &wire::encode(&trust()));
}

/// Runs a command of the agent, and returns whether it succeeded.
fn run(machine: &Container, agent: &Path, verb: &str, killed_at: Option<(&str, usize)>) -> bool {
    let mut command = match killed_at {
        Some((call, at)) => {
            let mut strace = machine.command("strace");
            let (trace, kill) = (format!("trace={call}"), format!("inject={call}:signal=KILL:when={at}"));
            strace.args(["-qq", "-o", "/dev/null", "-e", &trace, "-e", &kill]).arg(agent);
            strace
        }
        None => machine.command(agent),
    };
    command.args([verb, "--yes", "--root"]).arg(&machine.dir);
    if verb == "adopt" {
        command.arg("--trust").arg(machine.path("trust"));
    }
    let done = command.output().unwrap();
    let is_killed = killed_at.is_some() && done.status.code().is_none_or(|code| code == 137);
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(
        done.status.success() || is_killed || verb == "leave",
        "{verb} {killed_at:?}: {}: {said}",
        done.status
    );
    done.status.success()
}

fn trust() -> Trust {
    let root = SecretKey::from_seed([1; 32]).public();
    Trust {
        cluster: ClusterId([9; 16]),
        cluster_name: "lab".into(),
        root: root.verify,
        recovery: root,
        build_epoch: 0,
    }
}
