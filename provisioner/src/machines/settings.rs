//! Collects the owner's settings for one node, and names those that an older agent ignores.

use super::kubelet_memory::keep_free;
use crate::config::checked::{Config, MachineConfig, Os};
use crate::config::keys::DeclaredNode;
use crate::config::read_node::KUBELET_SYSCTLS;
use crate::store::rows::{HELD_SETTINGS, MachineRow};
use crate::store::{Read, StoreError};
use muster_protocol::hint::Hinted;
use muster_protocol::ids::NodeName;
use muster_protocol::k3s::options::{argument_name, is_on};
use muster_protocol::k3s::plain;
use muster_protocol::networkd::NetworkFiles;
use muster_protocol::settings::{FILES, Settings};
use muster_protocol::staged::{SettingsGroup, StagedSettings};
use muster_protocol::status::Status;

type Options = Vec<(String, Vec<String>)>;

const PROTECT: &str = "protect-kernel-defaults";

pub(super) const HELD_PREFIX: &str = "held-settings/";

pub(super) fn held_key(name: &NodeName) -> String {
    format!("{HELD_PREFIX}{name}")
}

/// What `cluster.toml` says for this machine.
pub(super) fn declared_settings(
    config: &Config,
    machine: &MachineConfig,
    row: &MachineRow,
) -> StagedSettings {
    let Settings { sysctls, modules, files, network_files, image_pulls, .. } = settings(config, machine);
    let memory_bytes = row.inventory.as_ref().map_or(0, |inventory| inventory.memory_bytes);
    let mut shared_options = keep_free(&config.k3s.extra, machine.free_memory_mib, memory_bytes);
    StagedSettings {
        sysctls,
        modules,
        dns: config.network.dns.clone(),
        dependent_options: withhold(&mut shared_options),
        shared_options,
        files,
        registration: config.k3s.registration.clone(),
        fast_failover: config.k3s.fast_failover,
        address: machine.address,
        gateway: config.network.gateway,
        macs: machine.macs.clone(),
        // A machine with `os = "muster"` can still run its own system.
        network_files: if row.adopted { NetworkFiles::new() } else { network_files },
        image_pulls,
    }
}

/// The same, but during a rollout with the earlier settings that it holds.
pub(super) fn kept_settings(
    view: &impl Read,
    config: &Config,
    machine: &MachineConfig,
    row: &MachineRow,
) -> Result<StagedSettings, StoreError> {
    let mut settings = declared_settings(config, machine, row);
    if let Some(held) = view.get(HELD_SETTINGS, &held_key(&machine.name))? {
        settings.copy_group(SettingsGroup::Host, &held);
        settings.copy_group(SettingsGroup::K3s, &held);
    }
    Ok(settings)
}

/// The time servers by name. The clock of an adopted machine is its owner's.
pub(super) fn ntp_names(config: &Config, machine: &MachineConfig) -> Vec<String> {
    config.network.ntp_names.iter().filter(|_| machine.os == Os::Muster).cloned().collect()
}

/// A machine's own file replaces the one of that name in `[node]`. The network of an adopted machine is its owner's.
fn merge_network_files(config: &Config, machine: &MachineConfig) -> NetworkFiles {
    let files = config.node.network_files.clone().into_iter().chain(machine.node.network_files.clone());
    files.filter(|_| machine.os == Os::Muster).collect()
}

/// The declared settings of this machine, without [`Settings::k3s`].
fn settings(config: &Config, machine: &MachineConfig) -> Settings {
    let extra = &config.k3s.extra;
    let is_protected = is_on(extra, PROTECT)
        || extra.iter().flat_map(|(_, values)| values).any(|value| argument_name(value) == PROTECT);
    let kubelet = KUBELET_SYSCTLS.iter().filter(|_| is_protected);
    let kubelet = kubelet.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let (all, own) = (&config.node, &machine.node);
    let more = own.modules.iter().filter(|name| !all.modules.contains(name));
    Settings {
        sysctls: kubelet.chain(all.sysctls.clone()).chain(own.sysctls.clone()).collect(),
        modules: all.modules.iter().chain(more).cloned().collect(),
        ntp_names: ntp_names(config, machine),
        files: config.k3s.files.clone(),
        k3s: Vec::new(),
        network_files: merge_network_files(config, machine),
        image_pulls: config.image_pulls.clone(),
        retry_before: None,
    }
}

/// Removes from `shared` what would keep k3s from starting under an older agent, which writes no files and sets no
/// sysctls. Returns the complete options for [`Settings::k3s`].
pub fn withhold(shared: &mut Options) -> Options {
    let (mut complete, is_protected) = (Vec::new(), is_on(shared, PROTECT));
    for (key, values) in shared.iter_mut() {
        let needs_agent = |value: &String| {
            value.contains(FILES) || argument_name(value) == PROTECT || is_protected && plain(key) == PROTECT
        };
        if values.iter().any(needs_agent) {
            complete.push((key.clone(), values.clone()));
            // Some admission plugins, such as EventRateLimit, do not start without their file.
            let has_plugin_file =
                values.iter().any(|it| argument_name(it) == "admission-control-config-file");
            let is_plugin =
                |value: &String| has_plugin_file && argument_name(value) == "enable-admission-plugins";
            values.retain(|value| !needs_agent(value) && !is_plugin(value));
        }
    }
    complete
}

/// A warning for `muster status` if this node's agent is too old for something in `cluster.toml`.
pub fn ignored(config: &Config, machine: &MachineConfig, status: &Status) -> Option<Hinted> {
    if !status.is_of_a_node() {
        return None;
    }
    let settings = Settings { k3s: withhold(&mut config.k3s.extra.clone()), ..settings(config, machine) };
    let names =
        DeclaredNode { config, settings, is_adopted: status.adopted }.name_ignored(|it| status.supports(it));
    let hint = match status.adopted {
        true => format!("muster adopt {} --ssh USER@HOST", machine.name),
        false => "muster image build, then muster apply --system".into(),
    };
    (!names.is_empty())
        .then(|| Hinted::new(format!("its agent is too old to apply {}", names.join(", ")), hint))
}
