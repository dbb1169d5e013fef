//! The work of the commands. `muster up` and the single commands call the same functions here.

pub(crate) mod add_machine;
pub(crate) mod adoption;
pub(crate) mod apply_file;
pub(crate) mod archs;
pub(crate) mod artifacts;
pub(crate) mod backup_file;
pub(crate) mod cluster_keys;
pub(crate) mod declare;
pub(crate) mod downloads;
pub(crate) mod first_file;
pub(crate) mod host_checks;
pub(crate) mod image_build;
pub(crate) mod install_plans;
pub(crate) mod kubeconfig;
pub(crate) mod node_change;
pub(crate) mod old_agents;
pub(crate) mod os_update;
pub(crate) mod pod_data;
pub(crate) mod power;
pub(crate) mod progress;
pub(crate) mod read_status;
pub(crate) mod snapshots;
pub(crate) mod unapplied;
pub(crate) mod verification;
