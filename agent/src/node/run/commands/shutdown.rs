//! Ends this node's pods and switches the machine off, for `muster cluster stop`.
//!
//! Nothing is drained: the pods stay on their nodes, keep their `emptyDir` volumes, and start again with k3s.

use crate::node::k3s::pods::kata::{KataContainer, terminate_during};
use crate::node::k3s::volume_users::VolumeUsers;
use crate::node::k3s::{hold, pods, units};
use crate::program::Program;
use crate::state::Root;
use crate::tasks::blocking;
use nix::sys::signal::Signal;
use std::time::Duration;

/// Kubernetes' own default for the time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(30);
/// How long volumes may take to write what is cached.
const FLUSH: Duration = Duration::from_secs(20);
/// If no shutdown follows within this time, k3s starts the pods again.
pub(super) const AWAIT_SHUTDOWN: Duration = Duration::from_secs(900);

/// `stop` stops k3s, which would otherwise start the pods again. After a failure, k3s may start again.
pub(super) async fn run(
    root: &Root,
    stop: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<String> {
    hold::hold_until_boot(root)?;
    let done = async {
        stop.await?;
        end_in_order(root, true).await?;
        let own = root.clone();
        blocking(move || {
            terminate_during(&KataContainer::find_all(&own), GRACE, || {
                pods::terminate(|| pods::containers(&own), GRACE);
            });
            // Kata's shim ignores SIGTERM, so systemd would wait for it.
            pods::send(pods::kata_processes(&own), Signal::SIGKILL);
            Ok(())
        })
        .await?;
        // systemd kills what is left, and knows how to wait for file servers.
        units::power_off(root).await
    }
    .await;
    if done.is_err() {
        hold::cancel_shutdown(root)?;
    }
    done.map(|()| "pods stopped; powering off".into())
}

/// Ends only the pods that use volumes. Without any, k3s keeps running.
pub(super) async fn end_volume_users(
    root: &Root,
    local: bool,
    stop: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<String> {
    if !VolumeUsers::find(root, local).is_empty() {
        hold::hold_for(root, AWAIT_SHUTDOWN)?;
        stop.await?;
        end_in_order(root, local).await?;
    }
    Ok("stopped the pods that use volumes".into())
}

async fn end_in_order(root: &Root, local: bool) -> anyhow::Result<()> {
    for local in [false].into_iter().chain(local.then_some(true)) {
        let (own, users) = (root.clone(), VolumeUsers::find(root, local));
        let mounts = users.mounts();
        blocking(move || {
            terminate_during(&users.kata_containers(&own), GRACE, || {
                pods::terminate(|| users.containers(&own), GRACE);
            });
            pods::send(users.containers(&own), Signal::SIGKILL);
            Ok(())
        })
        .await?;
        // The end of a container flushes nothing, because the kubelet's mount stays.
        if !mounts.is_empty() {
            let synced = Program::new("sync", FLUSH)
                .arg("-f")
                .args(mounts)
                .run()
                .await
                .map_err(|error| error.to_string());
            if !matches!(&synced, Ok(done) if done.status.success()) {
                tracing::warn!(?synced, "cannot flush all volumes");
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{scratch, write_program};
    use std::io::BufRead;
    use std::os::unix::process::CommandExt;
    use std::process::{Child, Command, Stdio};

    /// Starts a pod with a volume of this plugin. After SIGTERM, it takes `seconds` to write its name to the log.
    fn start_pod(root: &Root, plugin: &str, seconds: &str) -> Child {
        let (log, uid) = (root.path("/log").display().to_string(), format!("{plugin:0>36}"));
        let pod = format!(
            "trap 'kill $!; sleep {seconds}; echo {plugin} >>{log}; exit' TERM; sleep 600 & echo $$; wait"
        );
        let mut command = Command::new(root.path(SHIM));
        command.arg0("sh").args(["-c", "/bin/sh -c \"$0\"; exit", &pod]).stdout(Stdio::piped());
        let (mut shim, mut pid) = (command.spawn().unwrap(), String::new());
        std::io::BufReader::new(shim.stdout.take().unwrap()).read_line(&mut pid).unwrap();
        let directory = format!("/var/lib/kubelet/pods/{uid}");
        root.write(&format!("{directory}/volumes/kubernetes.io~{plugin}/a/mount"), b"", 0o600).unwrap();
        let mounts = format!("1 2 0:3 / / rw\n4 1 8:1 {directory}/containers/c/0a /dev/termination-log rw\n");
        root.write(&format!("/proc/{}/mountinfo", pid.trim()), mounts.as_bytes(), 0o600).unwrap();
        shim
    }

    const SHIM: &str = "/var/lib/rancher/k3s/data/0123/bin/containerd-shim-runc-v2";

    #[tokio::test]
    async fn k3s_is_held_for_a_while_and_only_where_pods_use_volumes() {
        let root = scratch();
        root.write("/var/lib/kubelet/pods/1/volumes/kubernetes.io~local-volume/a", b"", 0o600).unwrap();
        for local in [false, true] {
            end_volume_users(&root, local, async { Ok(()) }).await.unwrap();
            assert_eq!(hold::is_held(&root), local);
        }
        hold::hold_for(&root, Duration::ZERO).unwrap();
        assert!(!hold::is_held(&root));
    }

    #[tokio::test]
    async fn pods_finish_before_the_machine_goes_off_and_users_of_volumes_first() {
        let root = scratch();
        let log = root.path("/log").display().to_string();
        write_program(&root, "/bin/systemctl", format!("#!/bin/sh\necho $1 >>{log}\n").as_bytes());
        write_program(&root, SHIM, &std::fs::read("/bin/sh").unwrap());
        let shims = [("csi", "0.6"), ("local-volume", "0.3"), ("projected", "0")]
            .map(|(plugin, seconds)| start_pod(&root, plugin, seconds));
        let stop = async { Ok(std::fs::write(&log, "k3s stopped\n")?) };
        run(&root, stop).await.unwrap();
        for mut shim in shims {
            shim.wait().unwrap();
        }
        assert_eq!(
            std::fs::read_to_string(&log).unwrap(),
            "k3s stopped\ncsi\nlocal-volume\nprojected\npoweroff\n"
        );
        assert!(hold::is_held(&root));
        crate::remove::remove_tree(&root.path("/run")).unwrap();
        assert!(!hold::is_held(&root), "k3s starts at the next boot");
    }

    #[tokio::test]
    async fn a_machine_that_does_not_go_off_starts_k3s_again_unless_it_was_held() {
        let root = scratch();
        assert!(run(&root, async { Ok(()) }).await.is_err(), "there is no systemctl");
        assert!(!hold::is_held(&root));
        hold::hold(&root).unwrap();
        assert!(run(&root, async { Ok(()) }).await.is_err());
        assert!(hold::is_held(&root));
    }

    /// Plays the shim of a Kata pod with a volume of this plugin. It logs the end of its container after a SIGTERM.
    fn start_kata_pod(root: &Root, plugin: &'static str) {
        use std::io::{Read, Write};
        let socket = root.path(&format!("/{plugin}.sock"));
        let listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let put = |path: String, text: String| {
            root.write(
                &format!("/run/k3s/containerd/io.containerd.runtime.v2.task/k8s.io/{path}"),
                text.as_bytes(),
                0o600,
            )
            .unwrap();
        };
        put(
            format!("sandbox-{plugin}/shim-binary-path"),
            "/opt/kata/runtime-rs/bin/containerd-shim-kata-v2".into(),
        );
        put(
            format!("sandbox-{plugin}/bootstrap.json"),
            format!(r#"{{"version":2,"address":"unix://{}","protocol":"ttrpc"}}"#, socket.display()),
        );
        for kind in ["sandbox", "container"] {
            let spec = serde_json::json!({"annotations": {
                "io.kubernetes.cri.container-type": kind,
                "io.kubernetes.cri.sandbox-id": format!("sandbox-{plugin}"),
                "io.kubernetes.cri.sandbox-uid": plugin,
            }});
            put(format!("{kind}-{plugin}/config.json"), spec.to_string());
        }
        root.write(
            &format!("/var/lib/kubelet/pods/{plugin}/volumes/kubernetes.io~{plugin}/a/mount"),
            b"",
            0o600,
        )
        .unwrap();
        let mut log = std::fs::File::options().create(true).append(true).open(root.path("/log")).unwrap();
        std::thread::spawn(move || {
            let mut has_sigterm = false;
            for mut stream in listener.incoming().flatten() {
                let mut request = [0; 512];
                let length = stream.read(&mut request).unwrap();
                let request = String::from_utf8_lossy(&request[..length]);
                has_sigterm |=
                    request.contains("Kill") && request.ends_with(&format!("container-{plugin}\x18\x0f"));
                if has_sigterm && request.contains("Wait") {
                    return writeln!(log, "kata {plugin}").unwrap();
                }
                stream.write_all(&[0, 0, 0, 0, 0, 0, 0, 1, 2, 0]).unwrap();
            }
        });
    }

    #[tokio::test]
    async fn a_kata_pod_ends_before_the_pod_that_may_serve_its_volume() {
        let root = scratch();
        let log = root.path("/log").display().to_string();
        write_program(&root, "/bin/systemctl", format!("#!/bin/sh\necho $1 >>{log}\n").as_bytes());
        write_program(&root, SHIM, &std::fs::read("/bin/sh").unwrap());
        let mut storage = start_pod(&root, "local-volume", "0");
        start_kata_pod(&root, "csi");
        start_kata_pod(&root, "projected");
        run(&root, async { Ok(()) }).await.unwrap();
        storage.wait().unwrap();
        assert_eq!(
            std::fs::read_to_string(&log).unwrap(),
            "kata csi\nlocal-volume\nkata projected\npoweroff\n"
        );
    }
}
