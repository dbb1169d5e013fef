//! Decides whether a new machine gets Kata Containers.

use super::table::Row;
use crate::config::checked::Config;
use muster_protocol::class::Class;
use muster_protocol::manifest::KataRequire;

/// Why a machine gets no Kata Containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoKata {
    /// `cluster.toml` has no `[kata]`.
    NotConfigured,
    Declined,
    GpuHost,
    /// As a sandbox node, it would never become ready.
    NoVirtualization,
    /// Neither its boot image nor its class tells whether it has virtualisation.
    UnknownVirtualization,
}

pub(super) fn check_kata(config: &Config, row: &Row) -> Result<(), NoKata> {
    let kata = config.kata.as_ref().ok_or(NoKata::NotConfigured)?;
    match (row.hardware.class, row.kata, row.hardware.supports_kvm) {
        (Class::RtxHost, _, _) => Err(NoKata::GpuHost),
        (_, Some(false), _) => Err(NoKata::Declined),
        (_, Some(true), _) | (_, None, Some(true)) => Ok(()),
        _ if kata.require == KataRequire::Files => Ok(()),
        (_, None, Some(false)) => Err(NoKata::NoVirtualization),
        (Class::MiniPc | Class::DgxSpark, None, None) => Ok(()),
        (Class::Generic, None, None) => Err(NoKata::UnknownVirtualization),
    }
}
