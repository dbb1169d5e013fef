//! Puts the owner's network files into effect. They live in `/run`, so every boot begins with the plain boot port.

use super::interfaces::{Interface, list_interfaces};
use super::undo::plan_undo;
use crate::clock::unix_ms;
use crate::program::Program;
use crate::state::Root;
use anyhow::{Context, ensure};
use muster_protocol::networkd::{DIRECTORY, NetworkFileKind, NetworkFiles};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// [`AppliedNetwork`] as JSON, for a restart of the service.
const RECORD: &str = "/run/muster/network-files";
const TOOL_TIMEOUT: Duration = Duration::from_secs(15);

/// What the agent has done to the network in this boot.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct AppliedNetwork {
    pub(super) files: NetworkFiles,
    /// The last change has failed or was interrupted.
    is_incomplete: bool,
    pub(super) changed_at_unix_ms: u64,
    /// The index and MTU of each NIC before the agent changed it.
    original_mtus: Vec<(u32, u32)>,
    pub(super) needs_reboot: bool,
}

impl AppliedNetwork {
    pub(crate) fn load(root: &Root) -> Self {
        root.read(RECORD)
            .ok()
            .flatten()
            .and_then(|json| serde_json::from_slice(&json).ok())
            .unwrap_or_default()
    }

    pub(crate) fn has_files(&self, files: &NetworkFiles) -> bool {
        !self.is_incomplete && self.files == *files
    }

    /// After an error, this can be repeated with the same files or with others.
    pub(crate) async fn replace_files(&mut self, root: &Root, files: &NetworkFiles) -> anyhow::Result<()> {
        for name in files.keys() {
            NetworkFileKind::of_name(name)?;
        }
        let interfaces = list_interfaces(root);
        let nics: Vec<&Interface> = interfaces.iter().filter(|interface| interface.is_nic).collect();
        for nic in &nics {
            if self.original_mtu(nic).is_none() {
                self.original_mtus.push((nic.index, nic.mtu));
            }
        }
        // An interrupted change may have undone the old files already.
        let is_repeated = std::mem::replace(&mut self.is_incomplete, true);
        self.changed_at_unix_ms = unix_ms();
        self.save(root)?;
        let must_reconfigure = self.undo_files(root, files, &interfaces).await || is_repeated;
        for name in self.files.keys().filter(|name| !files.contains_key(*name)) {
            root.remove(&format!("{DIRECTORY}/{name}"))?;
        }
        self.files.clone_from(files);
        self.save(root)?;
        for (name, text) in files {
            root.write_if_other(&format!("{DIRECTORY}/{name}"), text.as_bytes(), 0o644)?;
        }
        // A failure of udev must not keep systemd-networkd on files that cut the node off.
        let has_link_files = files.keys().any(|name| name.ends_with(".link"));
        let triggered = if has_link_files { apply_link_files(root, &nics).await } else { Ok(()) };
        run_tool(root, "networkctl", &["reload"]).await?;
        if must_reconfigure {
            // A reload skips links whose own files are unchanged. They must set their MTUs and create their VLANs again.
            for interface in list_interfaces(root).iter().filter(|it| it.network_file.is_some()) {
                run_tool(root, "networkctl", &["reconfigure", &interface.name]).await?;
            }
        }
        triggered?;
        self.is_incomplete = false;
        self.save(root)
    }

    /// Returns whether it has changed an interface. What fails here is left to the next boot.
    async fn undo_files(&mut self, root: &Root, new: &NetworkFiles, interfaces: &[Interface]) -> bool {
        let plan = plan_undo(&self.files, new);
        self.needs_reboot |= plan.needs_reboot;
        let mut has_changed = false;
        // A VLAN is newer than its parent, and would disappear with it.
        for interface in interfaces.iter().rev() {
            let name = &interface.name;
            let result = match self.original_mtu(interface) {
                Some(mtu) if plan.restores_mtus && mtu != interface.mtu => {
                    run_tool(root, "ip", &["link", "set", "dev", name, "mtu", &mtu.to_string()]).await
                }
                None if plan.deleted_interfaces.contains(name) => {
                    run_tool(root, "ip", &["link", "delete", "dev", name]).await
                }
                // The default MTU of a VLAN, bond or bridge is not known here.
                None => {
                    self.needs_reboot |= sets_mtu(&self.files, interface) && !sets_mtu(new, interface);
                    continue;
                }
                Some(_) => continue,
            };
            has_changed = true;
            self.needs_reboot |= result.inspect_err(|error| tracing::warn!("{error:#}")).is_err();
        }
        has_changed
    }

    fn original_mtu(&self, interface: &Interface) -> Option<u32> {
        self.original_mtus.iter().find(|(index, _)| *index == interface.index).map(|(_, mtu)| *mtu)
    }

    fn save(&self, root: &Root) -> anyhow::Result<()> {
        Ok(root.write(RECORD, &serde_json::to_vec(self)?, 0o600)?)
    }
}

fn sets_mtu(files: &NetworkFiles, interface: &Interface) -> bool {
    interface
        .network_file
        .as_ref()
        .and_then(|name| files.get(name))
        .is_some_and(|text| text.contains("MTUBytes"))
}

/// udev applies `.link` files only when a device is added.
async fn apply_link_files(root: &Root, nics: &[&Interface]) -> anyhow::Result<()> {
    run_tool(root, "udevadm", &["control", "--reload"]).await?;
    for nic in nics {
        run_tool(root, "udevadm", &["trigger", "--action=add", &format!("/sys/class/net/{}", nic.name)])
            .await?;
    }
    // A slow device of another kind also delays this, which is no fault of the files.
    let _timed_out = run_tool(root, "udevadm", &["settle", "--timeout=5"]).await;
    Ok(())
}

/// Below another root, this runs that root's own program, so no test can change the network of its host.
pub(crate) async fn run_tool(root: &Root, name: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let mut program = Program::new(root.path("/usr/bin").join(name), TOOL_TIMEOUT);
    let output = program.args(arguments).run().await.with_context(|| format!("cannot run {name}"))?;
    let complaint = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
    ensure!(output.status.success(), "`{name} {}` failed: {complaint}", arguments.join(" "));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{scratch, write_program};

    fn vlan_file(more: &str) -> NetworkFiles {
        [("20-vlan.network".into(), format!("[Match]\nName=vlan7\n{more}"))].into()
    }

    #[tokio::test]
    async fn a_repeated_change_reconfigures_all_links_and_a_withdrawn_mtu_asks_for_a_reboot() {
        let root = scratch();
        for (path, text) in [
            ("/sys/class/net/vlan7/ifindex", "7"),
            ("/sys/class/net/vlan7/mtu", "1400"),
            ("/run/systemd/netif/links/7", "NETWORK_FILE=/run/20-vlan.network"),
        ] {
            root.write(path, text.as_bytes(), 0o644).unwrap();
        }
        let mut network = AppliedNetwork::default();
        let with_mtu = vlan_file("[Link]\nMTUBytes=1400\n");
        network.replace_files(&root, &with_mtu).await.unwrap_err();
        write_program(&root, "/usr/bin/networkctl", b"#!/bin/sh\necho \"$@\" >>\"$0.log\"\n");
        network.replace_files(&root, &with_mtu).await.unwrap();
        assert_eq!(root.read("/usr/bin/networkctl.log").unwrap().unwrap(), b"reload\nreconfigure vlan7\n");
        assert!(!network.needs_reboot);
        network.replace_files(&root, &vlan_file("")).await.unwrap();
        assert!(network.needs_reboot);
    }
}
