//! Decides which architectures `muster fetch` and `muster image build` work for. The class `generic` does not tell.

use crate::api::artifacts::ArtifactKind;
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::clients::store_access::open_store;
use crate::cli::options::Common;
use crate::config::checked::{Config, MachineConfig, archs_of};
use crate::fetch::plan::Release;
use crate::store::Read;
use crate::store::rows::MACHINES;
use muster_protocol::class::Class;
use muster_protocol::ids::Arch;
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    No,
    /// Only if a `generic` machine that has not reported yet is no PC. It is no error if the files are not available.
    Perhaps,
    Yes,
}

/// The architectures that machines have reported, by name.
#[derive(Debug, Default)]
pub(crate) struct Reported(BTreeMap<String, Arch>);

impl Reported {
    /// From the store, or from the provisioner that uses it. Without either, nothing is known.
    pub(crate) fn read(common: &Common, config: &Config) -> Self {
        if config.machines.iter().all(|machine| machine.class != Class::Generic) {
            return Self::default();
        }
        if let Ok(store) = open_store(common) {
            let rows = store.view().and_then(|view| view.all(MACHINES, "")).unwrap_or_default();
            return Self(
                rows.into_iter().filter_map(|(name, row)| Some((name, row.inventory?.arch))).collect(),
            );
        }
        let status = Client::new(common).and_then(|mut client| client.get(routes::STATUS));
        let machines = status.into_iter().flat_map(|status| status.machines);
        Self(machines.filter_map(|it| Some((it.name, it.architecture?.parse().ok()?))).collect())
    }

    pub(crate) fn need_of(&self, config: &Config, release: &Release) -> Need {
        self.need(config, release.arch, |machine| release.kind != ArtifactKind::Kata || machine.sandbox)
    }

    /// Whether the machines that `which` chooses need files for `arch`.
    pub(crate) fn need(&self, config: &Config, arch: Arch, which: impl Fn(&MachineConfig) -> bool) -> Need {
        let of = |machine: &MachineConfig| {
            let known = match archs_of(machine.class) {
                [only] => Some(only),
                _ => self.0.get(machine.name.as_str()),
            };
            match known {
                Some(known) if *known == arch => Need::Yes,
                Some(_) => Need::No,
                None if arch == Arch::X86_64 => Need::Yes,
                None => Need::Perhaps,
            }
        };
        let declared = config.machines.iter().filter(|machine| which(machine)).map(of);
        let undeclared = (config.awaited_arch() == Some(arch)).then_some(Need::Yes);
        declared.chain(undeclared).max().unwrap_or(Need::No)
    }
}

#[cfg(test)]
mod tests {
    use super::Need::{No, Perhaps, Yes};
    use super::*;

    #[test]
    fn a_generic_machine_needs_arm64_only_once_it_has_said_so() {
        let sound = include_str!("../../../tests/fixtures/config/sound.toml");
        let generic = sound.replace("mini-pc", "generic").replace("rtx-host", "generic");
        let (x86, arm) = (Arch::X86_64, Arch::Aarch64);
        for (text, reported, needs) in [
            (sound, &[][..], [Yes, No]),
            (sound.split("[[machine]]").next().unwrap(), &[], [Yes, No]),
            (&generic, &[], [Yes, Perhaps]),
            (&generic, &[x86], [Yes, Perhaps]),
            (&generic, &[x86, x86], [Yes, No]),
            (&generic, &[arm, arm], [No, Yes]),
        ] {
            let config = crate::config::parse("t", text).unwrap();
            let known =
                Reported(["one", "two"].map(String::from).into_iter().zip(reported.to_vec()).collect());
            assert_eq!([x86, arm].map(|arch| known.need(&config, arch, |_| true)), needs, "{reported:?}");
        }
    }
}
