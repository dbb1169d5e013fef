//! Commands that take a node out of the cluster: its place in etcd, its Node object, and k3s itself.
//!
//! A healthy server runs those about Kubernetes and etcd. The node itself runs those about k3s's unit and the machine.

use crate::node::adopted::journal::is_adopted;
use crate::node::adopted::leave;
use crate::node::k3s::files::K3S;
use crate::node::k3s::program::call;
use crate::node::k3s::{hold, pods, units};
use crate::node::probe::{Prober, parse};
use crate::node::run::slot;
use crate::state::{BootedSlot, Root};
use crate::tasks::blocking;
use anyhow::{Error, bail, ensure};
use muster_protocol::etcd::EtcdMember;
use muster_protocol::ids::{ClusterId, NodeName};
use std::net::Ipv4Addr;
use std::time::Duration;

/// k3s removes a member of etcd before it lets go of the Node. It waits up to 45 s for a lease.
const DELETE_S: u64 = 120;
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(10);

/// A deleted Node never becomes NotReady, so its pods would stay in their Services until Kubernetes collects them, about a
/// minute later. They are only marked here: deleting one that still runs could start a second copy.
pub(super) async fn delete_node(root: &Root, node: &NodeName) -> anyhow::Result<String> {
    let prober = Prober::new(root.clone())?;
    if tokio::time::timeout(WITHDRAW_TIMEOUT, prober.withdraw_pods_of(node.as_str())).await.is_err() {
        tracing::warn!("cannot take all pods of {node} out of their Services in time");
    }
    let timeout = format!("--timeout={DELETE_S}s");
    let arguments = ["kubectl", "delete", "node", node.as_str(), "--ignore-not-found", &timeout];
    call(&root.path(K3S), &arguments, None, DELETE_S + 10).await
}

pub(super) async fn move_leader(root: &Root, to: u64) -> anyhow::Result<String> {
    Prober::new(root.clone())?.move_leader(to).await?;
    Ok(format!("member {to:x} is now the leader"))
}

/// Reads the list again first: the member must still have the name and address in the command.
pub(super) async fn remove_member(
    root: &Root,
    id: u64,
    name: Option<&str>,
    peer: Option<Ipv4Addr>,
) -> anyhow::Result<String> {
    let prober = Prober::new(root.clone()).map_err(Error::msg)?;
    let list = prober.gateway("/v3/cluster/member/list", "{\"linearizable\":true}").await?;
    match check_member(&parse::db_info(list.status, &list.body)?, id, name, peer)? {
        false => Ok("the member was already removed".into()),
        true => {
            prober.gateway("/v3/cluster/member/remove", &format!("{{\"ID\":\"{id}\"}}")).await?;
            Ok(format!("removed member {id:x}"))
        }
    }
}

/// Whether the member is still there. An error if another one has its ID.
fn check_member(
    list: &[EtcdMember],
    id: u64,
    name: Option<&str>,
    peer: Option<Ipv4Addr>,
) -> anyhow::Result<bool> {
    match list.iter().find(|member| member.id == id) {
        None => Ok(false),
        Some(member) if member.name.as_deref() == name && member.peer == peer => Ok(true),
        Some(member) => bail!("member {id:x} has changed: {member:?}"),
    }
}

/// Stops k3s and its pods on a node that leaves the cluster or is reinstalled.
///
/// The gate refuses from now on; then k3s is stopped. Its unit leaves the pods running. Kubernetes starts them on other
/// nodes as soon as this one is deleted, and two copies must not write to one volume.
pub(super) async fn stop_with_pods(
    root: &Root,
    stop: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<String> {
    hold::hold(root).map_err(Error::msg)?;
    stop.await.map_err(Error::msg)?;
    let root = root.clone();
    blocking(move || pods::kill_all(&root)).await?;
    Ok("k3s and its pods are stopped".into())
}

/// Removes Muster from an adopted machine. The agent removes itself after it has reported this result.
pub(super) async fn leave(root: &Root) -> anyhow::Result<String> {
    ensure!(
        is_adopted(root),
        "this machine was installed by Muster, not adopted, so there is nothing to undo"
    );
    leave::undo_in_background(root).await?;
    Ok("Muster has been removed from its OS".into())
}

pub(super) async fn reboot(
    root: &Root,
    cluster: ClusterId,
    booted: Option<BootedSlot>,
    reinstall: bool,
) -> anyhow::Result<String> {
    if reinstall && is_adopted(root) {
        bail!("this machine keeps its own OS, so it cannot be reinstalled");
    }
    if reinstall && let Some(booted) = booted {
        // The disk may be the reason for the reinstall. Without the mark, the boot only waits less long for its order.
        if let Err(error) = blocking(move || slot::expect_reinstall(cluster, &booted)).await {
            tracing::warn!("{error:#}");
        }
    }
    if let Err(error) = units::reboot(root).await {
        // k3s may have been stopped for the reboot.
        hold::cancel_shutdown(root)?;
        return Err(Error::msg(error));
    }
    Ok("rebooting".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, scratch, start_idle_shell, write_program};
    use std::os::unix::process::ExitStatusExt;

    #[tokio::test]
    async fn a_machine_that_does_not_reboot_starts_k3s_again() {
        let root = scratch();
        hold::hold_until_boot(&root).unwrap();
        assert!(reboot(&root, ClusterId([9; 16]), None, false).await.is_err(), "there is no systemctl");
        assert!(!hold::is_held(&root));
    }

    #[test]
    fn a_member_is_removed_only_as_the_one_that_was_meant() {
        let member = |name: &str, peer| EtcdMember {
            id: 7,
            name: Some(name.into()),
            peer: Some(Cluster::address(peer)),
            learner: false,
        };
        let check = |list: &[EtcdMember]| check_member(list, 7, Some("a-1"), Some(Cluster::address(1)));
        assert!(check(&[member("a-1", 1)]).unwrap());
        assert!(!check(&[]).unwrap());
        assert!(check(&[member("a-2", 1)]).is_err());
        assert!(check(&[member("a-1", 2)]).is_err());
    }

    #[tokio::test]
    async fn an_adopted_machine_does_not_restart_to_be_installed() {
        let root = scratch();
        root.write("/var/lib/muster/adopted", b"", 0o600).unwrap();
        let refused = reboot(&root, ClusterId([9; 16]), None, true).await.unwrap_err();
        assert!(refused.to_string().contains("keeps its own OS"));
    }

    #[tokio::test]
    async fn pods_end_with_k3s_and_not_before() {
        let root = scratch();
        let shim = "/var/lib/rancher/k3s/data/0123/bin/containerd-shim-runc-v2";
        write_program(&root, shim, &std::fs::read("/bin/sh").unwrap());
        let mut pod = start_idle_shell(&root.path(shim));
        let failed = async { bail!("it does not stop") };
        assert!(stop_with_pods(&root, failed).await.is_err());
        assert!(pod.try_wait().unwrap().is_none(), "k3s still runs, and would start it again");
        let stopped = async {
            assert!(hold::is_held(&root), "or systemd would start k3s again");
            Ok(())
        };
        stop_with_pods(&root, stopped).await.unwrap();
        assert_eq!(pod.wait().unwrap().signal(), Some(9));
    }

    #[test]
    fn a_held_k3s_stays_held_until_it_is_released() {
        let root = scratch();
        assert!(!hold::is_held(&root));
        hold::hold(&root).unwrap();
        hold::hold(&root).unwrap();
        assert!(hold::is_held(&root));
        hold::release(&root).unwrap();
        hold::release(&root).unwrap();
        assert!(!hold::is_held(&root));
    }
}
