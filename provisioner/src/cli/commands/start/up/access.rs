//! Gives the operator access to the cluster: the kubeconfig, and the commands to try.

use super::workloads::has_own_workloads;
use super::{Up, heading};
use crate::api::status::ClusterStatus;
use crate::cli::clients::credential;
use crate::cli::clients::provisioner::Client;
use crate::cli::clients::sudo::prefix_to_read;
use crate::cli::clock::pause;
use crate::cli::operations::kubeconfig::{Destination, default_kubeconfig, write_kubeconfig};
use crate::cli::operations::progress::status_unless_away;
use crate::cli::options::find_manual;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::status::cluster_conditions::find_vip_holders;
use std::time::{Duration, Instant};

/// How long the servers may take to claim the virtual IP. Without it, kubectl would depend on one server.
const VIRTUAL_IP_TIMEOUT: Duration = Duration::from_secs(30);

impl Up<'_> {
    pub(super) fn write_kubeconfig(&self, client: &mut Client) -> Result<(), Failure> {
        heading("Writing the kubeconfig (muster kubeconfig)");
        if self.config()?.k3s.moved_vip().is_some() {
            let began = Instant::now();
            let is_held = |status: ClusterStatus| !find_vip_holders(&status).is_empty();
            while !status_unless_away(client)?.is_some_and(is_held) && began.elapsed() < VIRTUAL_IP_TIMEOUT {
                pause();
            }
        }
        write_kubeconfig(&self.common, &Destination::Default)
    }

    pub(super) fn uses_own_cni(&self) -> Result<bool, Failure> {
        Ok(self.config()?.flannel_backend() == Some("none"))
    }

    /// No node is ready without a CNI plugin, and the operator needs the kubeconfig to install one.
    pub(super) fn ask_to_install_cni(&self, client: &mut Client) {
        if let Err(failure) = self.write_kubeconfig(client) {
            failure.say();
        }
        if self.config().is_ok_and(|config| has_own_workloads(&config)) {
            return print::note(
                "Flannel is off, so the nodes wait for a CNI plugin from your manifests or from kubectl.",
            );
        }
        let sudo = default_kubeconfig().map_or("", |file| prefix_to_read(&file));
        print::note(&format!(
            "cluster.toml turns Flannel off, so no node is ready until you install a CNI plugin.\n\
             Install Cilium or Calico in another terminal, for example with `{sudo}cilium install`.\n\
             This command waits for it."
        ));
    }

    pub(super) fn print_closing_lines(&self) -> Result<(), Failure> {
        let name = self.config()?.name;
        let manual = find_manual();
        print::note(&format!(
            "\nThe manual is in {manual}.\n\
             The cluster {name} is ready. Try `{}muster status` and `{}kubectl get nodes`.",
            prefix_to_read(&credential::folder(name.as_str())?),
            prefix_to_read(&default_kubeconfig()?)
        ));
        Ok(())
    }
}

/// Whether an API server answers while Kubernetes has no ready node.
pub(super) fn has_only_api(status: &ClusterStatus) -> bool {
    let evidence = || status.machines.iter().map(|machine| &machine.evidence);
    evidence().any(|it| it.etcd.as_ref().is_some_and(|etcd| etcd.ready))
        && !evidence().any(|it| it.node.as_ref().is_some_and(|node| node.ready))
}
