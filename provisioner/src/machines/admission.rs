//! Decides which declared machine sends a request, and whether its key is admitted.
//!
//! An admitted key decides which machine it is. MAC addresses only tell for which machine a new key asks. A
//! person admits it, or an open admission window does so once.

use crate::config::checked::{MachineConfig, Os};
use muster_protocol::class::{Class, WrongClass, fits};
use muster_protocol::hello::{Wait, wait};
use muster_protocol::ids::{Mac, NodeName};
use muster_protocol::keys::Fingerprint;
use std::collections::BTreeMap;

/// What a caller says of itself; the key alone is proven.
#[derive(Debug, Clone, Copy)]
pub struct Candidate<'a> {
    pub key: Fingerprint,
    pub macs: &'a [Mac],
    pub serial: Option<&'a str>,
    pub detected: Class,
    pub system: OwnSystem,
}

/// What runs on the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnSystem {
    /// The boot image, and its disk has no install of this cluster.
    NotInstalled,
    /// The boot image, and its disk was installed for this cluster.
    Installed,
    /// A system that is not Muster's, with the agent beside it.
    Adopted,
}

/// What is known when it calls.
#[derive(Debug, Clone, Copy)]
pub struct KnownMachines<'a> {
    pub machines: &'a [MachineConfig],
    pub admitted: &'a BTreeMap<NodeName, Fingerprint>,
    /// An open window, with the machines whose first key it has already taken.
    pub window: Option<&'a [NodeName]>,
}

/// Who it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Admission {
    /// Its key was admitted for this machine.
    Admitted(NodeName),
    /// The open window takes this key: save it, then it is admitted.
    ByWindow(NodeName),
    Refused(AdmissionRefusal),
}

impl Admission {
    /// The declared machine it is about.
    pub fn name(&self) -> Option<&NodeName> {
        match self {
            Self::Admitted(name) | Self::ByWindow(name) => Some(name),
            Self::Refused(refusal) => refusal.name(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdmissionRefusal {
    #[error("none of its MAC addresses ({}) is declared in cluster.toml", list(.macs))]
    NotDeclared { macs: Vec<Mac> },
    #[error("its MAC addresses belong to more than one declared machine ({})", list(.names))]
    Ambiguous { names: Vec<NodeName> },
    #[error(
        "`{name}` keeps its own OS, so nothing is installed on it (hint: boot that OS, then muster adopt {name} --ssh USER@HOST)"
    )]
    KeepsItsSystem { name: NodeName },
    #[error(
        "`{name}` is declared to run Muster's OS, but this machine keeps its own (hint: write os = \"keep\" for it in cluster.toml, then muster apply)"
    )]
    ToBeInstalled { name: NodeName },
    #[error(
        "`{name}` is declared with serial `{declared}`, this machine reports {} (hint: correct `serial` in cluster.toml, or remove it)",
        .reported.as_ref().map_or("none".into(), |serial| format!("`{serial}`"))
    )]
    OtherSerial { name: NodeName, declared: String, reported: Option<String> },
    #[error(
        "{wrong} (hint: if this is the right machine, correct `class` in cluster.toml, then muster apply)"
    )]
    WrongClass { name: NodeName, wrong: WrongClass },
    #[error("waiting for approval (hint: muster node approve {name} {key})")]
    Pending { name: NodeName, key: Fingerprint },
    #[error(
        "`{name}` was admitted with key {admitted}, but this machine has key {key} (hint: if it is the replacement, {hint})"
    )]
    OtherKey { name: NodeName, key: Fingerprint, admitted: Fingerprint, hint: String },
    #[error("this key is admitted as `{name}`, but its MAC addresses belong to `{other}`")]
    OtherMachine { name: NodeName, other: NodeName },
}

fn list<T: std::fmt::Display>(items: &[T]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

impl AdmissionRefusal {
    /// The declared machine it is about.
    pub fn name(&self) -> Option<&NodeName> {
        match self {
            Self::NotDeclared { .. } | Self::Ambiguous { .. } => None,
            Self::KeepsItsSystem { name }
            | Self::ToBeInstalled { name }
            | Self::OtherSerial { name, .. }
            | Self::WrongClass { name, .. }
            | Self::Pending { name, .. }
            | Self::OtherKey { name, .. }
            | Self::OtherMachine { name, .. } => Some(name),
        }
    }

    /// As told to the machine.
    pub fn wait(&self) -> Wait {
        let code = match self {
            Self::NotDeclared { .. } => wait::NOT_DECLARED,
            Self::Ambiguous { .. } => wait::TWO_MACHINES,
            Self::KeepsItsSystem { .. } | Self::ToBeInstalled { .. } => wait::INSTALL_BY_HAND,
            Self::OtherSerial { .. } | Self::OtherMachine { .. } => wait::OTHER_MACHINE,
            Self::WrongClass { .. } => wait::WRONG_CLASS,
            Self::Pending { .. } => wait::NOT_ADMITTED,
            Self::OtherKey { .. } => wait::OTHER_KEY,
        };
        Wait { code, reason: self.to_string() }
    }
}

/// The commands with which another machine, or the same one with another disk, takes over this name.
pub fn take_over(machine: &MachineConfig, key: Fingerprint) -> String {
    let name = &machine.name;
    match machine.os {
        Os::Muster => format!("muster node reinstall {name} --key {key}"),
        Os::Keep => format!("muster adopt {name} --ssh USER@HOST"),
    }
}

pub fn recognise(candidate: &Candidate<'_>, known: &KnownMachines<'_>) -> Admission {
    let by_key = known.admitted.iter().find(|(_, key)| **key == candidate.key).map(|(name, _)| name);
    let is_named = |machine: &&MachineConfig| machine.macs.iter().any(|mac| candidate.macs.contains(mac));
    let by_mac: Vec<&MachineConfig> = known.machines.iter().filter(is_named).collect();
    if by_mac.len() > 1 {
        let names = by_mac.iter().map(|machine| machine.name.clone()).collect();
        return Admission::Refused(AdmissionRefusal::Ambiguous { names });
    }
    match (by_key, by_mac.first().copied()) {
        // The key decides. The machine may have a new network card, but not one that is declared for another machine.
        (Some(name), None) => Admission::Admitted(name.clone()),
        (Some(name), Some(machine)) if machine.name == *name => match own_hardware(candidate, machine) {
            Some(refusal) => Admission::Refused(refusal),
            None => Admission::Admitted(name.clone()),
        },
        (Some(name), Some(machine)) => Admission::Refused(AdmissionRefusal::OtherMachine {
            name: name.clone(),
            other: machine.name.clone(),
        }),
        (None, None) => Admission::Refused(AdmissionRefusal::NotDeclared { macs: candidate.macs.to_vec() }),
        (None, Some(machine)) => unknown_key(candidate, machine, known),
    }
}

fn unknown_key(candidate: &Candidate<'_>, machine: &MachineConfig, known: &KnownMachines<'_>) -> Admission {
    let name = machine.name.clone();
    if let Some(admitted) = known.admitted.get(&name) {
        return Admission::Refused(AdmissionRefusal::OtherKey {
            name,
            key: candidate.key,
            admitted: *admitted,
            hint: take_over(machine, candidate.key),
        });
    }
    if let Some(refusal) = own_hardware(candidate, machine) {
        return Admission::Refused(refusal);
    }
    match known.window {
        Some(taken) if !taken.contains(&name) => Admission::ByWindow(name),
        Some(_) | None => Admission::Refused(AdmissionRefusal::Pending { name, key: candidate.key }),
    }
}

/// What the hardware says against the declaration.
fn own_hardware(candidate: &Candidate<'_>, machine: &MachineConfig) -> Option<AdmissionRefusal> {
    let name = machine.name.clone();
    match (machine.os, candidate.system) {
        (Os::Keep, OwnSystem::NotInstalled) => return Some(AdmissionRefusal::KeepsItsSystem { name }),
        (Os::Muster, OwnSystem::Adopted) => return Some(AdmissionRefusal::ToBeInstalled { name }),
        // A machine that Muster has installed boots, whatever is declared now.
        (Os::Keep, OwnSystem::Installed | OwnSystem::Adopted)
        | (Os::Muster, OwnSystem::NotInstalled | OwnSystem::Installed) => {}
    }
    // A missing serial number is as wrong as another one: whoever pretends to be this machine could leave it out.
    if let Some(declared) =
        machine.serial.as_ref().filter(|declared| candidate.serial != Some(declared.as_str()))
    {
        let reported = candidate.serial.map(Into::into);
        return Some(AdmissionRefusal::OtherSerial { name, declared: declared.clone(), reported });
    }
    fits(machine.class, candidate.detected).err().map(|wrong| AdmissionRefusal::WrongClass { name, wrong })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;

    const TOML: &str = r#"
        [cluster]
        name = "t"
        topology = "single"
        [provisioner]
        interface = "lo"
        [k3s]
        version = "v1.36.3+k3s1"
        [[machine]]
        name = "a"
        class = "mini-pc"
        role = "server"
        address = "10.0.0.1/24"
        mac = ["02:00:00:00:00:01", "02:00:00:00:00:02"]
        serial = "S1"
        [[machine]]
        name = "b"
        class = "rtx-host"
        role = "worker"
        mac = ["02:00:00:00:00:03"]
        os = "muster"
        [[machine]]
        name = "spark"
        class = "dgx-spark"
        role = "worker"
        mac = ["02:00:00:00:00:04"]
    "#;

    const KEY: Fingerprint = Fingerprint([1; 10]);
    const OTHER_KEY: Fingerprint = Fingerprint([2; 10]);
    /// The machine `a` in its boot image.
    const A: Candidate<'static> = Candidate {
        key: KEY,
        macs: &[mac(1)],
        serial: Some("S1"),
        detected: Class::MiniPc,
        system: OwnSystem::NotInstalled,
    };
    /// A window that has taken no key yet.
    const OPEN: Option<&[NodeName]> = Some(&[]);

    const fn mac(n: u8) -> Mac {
        Mac([2, 0, 0, 0, 0, n])
    }

    fn name(text: &str) -> NodeName {
        text.parse().unwrap()
    }

    /// `KEY` is admitted for the machine `admitted`.
    fn ask(candidate: Candidate<'_>, admitted: Option<&str>, window: Option<&[NodeName]>) -> Admission {
        let machines = config::parse("t", TOML).unwrap().machines;
        let admitted: BTreeMap<_, _> = admitted.iter().map(|machine| (name(machine), KEY)).collect();
        recognise(&candidate, &KnownMachines { machines: &machines, admitted: &admitted, window })
    }

    fn code(who: Admission) -> u16 {
        match who {
            Admission::Refused(refusal) => refusal.wait().code,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_macs_must_name_exactly_one_machine() {
        for (macs, expected) in [
            ([mac(8), mac(9)], wait::NOT_DECLARED),
            ([mac(9), mac(1)], wait::NOT_ADMITTED),
            ([mac(9), mac(2)], wait::NOT_ADMITTED),
            ([mac(1), mac(3)], wait::TWO_MACHINES),
        ] {
            assert_eq!(code(ask(Candidate { macs: &macs, ..A }, None, None)), expected, "{macs:?}");
        }
    }

    #[test]
    fn a_window_takes_the_first_key_and_no_second() {
        assert_eq!(ask(A, None, OPEN), Admission::ByWindow(name("a")));
        let (taken, second) = ([name("a")], Candidate { key: OTHER_KEY, ..A });
        assert_eq!(ask(A, Some("a"), Some(&taken)), Admission::Admitted(name("a")));
        assert_eq!(code(ask(second, Some("a"), Some(&taken))), wait::OTHER_KEY);
        assert_eq!(code(ask(second, None, Some(&taken))), wait::NOT_ADMITTED, "also after a removal");
    }

    #[test]
    fn another_named_class_is_refused_and_a_generic_one_is_not() {
        let b = |detected| ask(Candidate { macs: &[mac(3)], serial: None, detected, ..A }, None, OPEN);
        assert_eq!(code(b(Class::MiniPc)), wait::WRONG_CLASS);
        assert_eq!(b(Class::Generic), Admission::ByWindow(name("b")));
    }

    #[test]
    fn another_serial_is_refused_and_so_is_none() {
        for serial in [Some("S2"), None] {
            assert_eq!(code(ask(Candidate { serial, ..A }, None, OPEN)), wait::OTHER_MACHINE);
        }
    }

    #[test]
    fn a_machine_that_keeps_its_system_joins_with_it_and_not_from_the_boot_image() {
        let spark = |system, admitted: Option<&str>| {
            ask(Candidate { macs: &[mac(4)], detected: Class::DgxSpark, system, ..A }, admitted, OPEN)
        };
        assert_eq!(code(spark(OwnSystem::NotInstalled, None)), wait::INSTALL_BY_HAND);
        assert_eq!(spark(OwnSystem::Adopted, None), Admission::ByWindow(name("spark")));
        assert_eq!(spark(OwnSystem::Adopted, Some("spark")), Admission::Admitted(name("spark")));
        // Muster installed it when its configuration said so.
        assert_eq!(spark(OwnSystem::Installed, Some("spark")), Admission::Admitted(name("spark")));
        assert_eq!(code(spark(OwnSystem::NotInstalled, Some("spark"))), wait::INSTALL_BY_HAND);
    }

    #[test]
    fn a_machine_that_is_to_be_installed_is_not_adopted() {
        let refused = ask(Candidate { system: OwnSystem::Adopted, ..A }, None, OPEN);
        assert_eq!(refused, Admission::Refused(AdmissionRefusal::ToBeInstalled { name: name("a") }));
    }

    #[test]
    fn an_admitted_key_on_another_machines_macs_is_refused() {
        let with_mac = |n| ask(Candidate { macs: &[mac(n)], serial: None, ..A }, Some("a"), None);
        assert_eq!(with_mac(9), Admission::Admitted(name("a")));
        assert_eq!(code(with_mac(3)), wait::OTHER_MACHINE);
    }
}
