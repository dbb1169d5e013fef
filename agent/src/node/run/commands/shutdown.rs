//! Ends this node's pods and switches the machine off, for `muster cluster stop`.
//!
//! Nothing is drained: the pods stay on their nodes, keep their `emptyDir` volumes, and start again with k3s.

use crate::node::k3s::{hold, pods, units};
use crate::state::Root;
use crate::tasks::blocking;
use std::time::Duration;

/// Kubernetes' own default for the time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(30);

/// `stop` stops k3s, which would otherwise start the pods again. After a failure, k3s may start again.
pub(super) async fn run(
    root: &Root,
    stop: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<String> {
    let was_held = hold::is_held(root);
    hold::hold_until_boot(root)?;
    let done = async {
        stop.await?;
        let own = root.clone();
        blocking(move || {
            pods::terminate(&own, GRACE);
            Ok(())
        })
        .await?;
        // systemd kills what is left, and knows how to wait for file servers.
        units::power_off(root).await
    }
    .await;
    if done.is_err() && !was_held {
        hold::release(root)?;
    }
    done.map(|()| "its pods have ended, and it switches off".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;
    use std::io::BufRead;
    use std::process::{Command, Stdio};

    #[tokio::test]
    async fn a_pod_may_finish_before_the_machine_goes_off() {
        let root = scratch();
        let log = root.path("/log").display().to_string();
        root.write("/bin/systemctl", format!("#!/bin/sh\necho $1 >>{log}\n").as_bytes(), 0o755).unwrap();
        let shim = "/var/lib/rancher/k3s/data/0123/bin/containerd-shim-runc-v2";
        root.write(shim, &std::fs::read("/bin/sh").unwrap(), 0o755).unwrap();
        let pod =
            format!("trap 'kill $!; sleep 0.3; echo saved >>{log}; exit' TERM; sleep 600 & echo runs; wait");
        let mut command = Command::new(root.path(shim));
        command.args(["-c", "/bin/sh -c \"$0\"; exit", &pod]).stdout(Stdio::piped());
        let mut shim = command.spawn().unwrap();
        std::io::BufReader::new(shim.stdout.take().unwrap()).read_line(&mut String::new()).unwrap();
        let stop = async { Ok(std::fs::write(&log, "k3s stopped\n")?) };
        run(&root, stop).await.unwrap();
        shim.wait().unwrap();
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "k3s stopped\nsaved\npoweroff\n");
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
}
