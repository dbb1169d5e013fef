//! Decides whether a node's sickness counts against the settings on trial. Pure.

use super::{SettingsTrial, TrialFacts};
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::staged::SettingsGroup;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Sickness {
    #[default]
    None,
    /// `/var` or etcd refuses writes. That can keep k3s from starting with any settings.
    Storage,
    Other,
}

impl Sickness {
    /// `first` is the node's first condition that is a sickness. Those about storage sort before the others.
    pub(crate) fn of(first: Option<&Condition>) -> Self {
        match first.map(Condition::known_code) {
            None => Self::None,
            Some(ConditionCode::SystemDiskUnusable | ConditionCode::EtcdFull) => Self::Storage,
            Some(_) => Self::Other,
        }
    }
}

/// What explains the node's state in one round of a trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Blame {
    /// It works, at worst with a sickness that the settings have not caused.
    Nothing,
    Settings,
    /// The settings cannot be judged, so the trial stays open.
    Sickness,
}

pub(super) fn assign_blame(group: SettingsGroup, trial: &SettingsTrial, facts: &TrialFacts) -> Blame {
    match facts.sickness {
        // An address is judged by the node's contact alone.
        _ if group == SettingsGroup::Address => Blame::Nothing,
        Sickness::Other if !trial.was_sick => Blame::Settings,
        _ if facts.is_working => Blame::Nothing,
        Sickness::Storage => Blame::Sickness,
        Sickness::Other if !trial.was_working => Blame::Sickness,
        Sickness::Other | Sickness::None => Blame::Settings,
    }
}
