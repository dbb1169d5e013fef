//! The group "Manage" of `muster --help`.

pub(crate) mod adopt;
pub(crate) mod alerts;
pub(crate) mod applied_config;
pub(crate) mod apply;
pub(crate) mod cluster;
pub(crate) mod node;
pub(crate) mod operator;
pub(crate) mod registry;
pub(crate) mod rollout;
pub(crate) mod upgrade;
