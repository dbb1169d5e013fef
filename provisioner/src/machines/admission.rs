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
        Os::Keep => format!("muster node remove {name}, then muster adopt {name} --ssh USER@HOST"),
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

    fn key(n: u8) -> Fingerprint {
        Fingerprint([n; 10])
    }

    fn mac(n: u8) -> Mac {
        Mac([2, 0, 0, 0, 0, n])
    }

    fn name(text: &str) -> NodeName {
        text.parse().unwrap()
    }

    struct World {
        machines: Vec<MachineConfig>,
        admitted: BTreeMap<NodeName, Fingerprint>,
        window: Option<Vec<NodeName>>,
    }

    impl World {
        fn new() -> Self {
            let machines = config::parse("t", TOML).unwrap().machines;
            Self { machines, admitted: BTreeMap::new(), window: None }
        }

        fn ask(&self, key: Fingerprint, macs: &[Mac], serial: Option<&str>, detected: Class) -> Admission {
            self.ask_with(OwnSystem::NotInstalled, key, macs, serial, detected)
        }

        fn ask_with(
            &self,
            system: OwnSystem,
            key: Fingerprint,
            macs: &[Mac],
            serial: Option<&str>,
            detected: Class,
        ) -> Admission {
            let known = KnownMachines {
                machines: &self.machines,
                admitted: &self.admitted,
                window: self.window.as_deref(),
            };
            recognise(&Candidate { key, macs, serial, detected, system }, &known)
        }
    }

    fn code(who: Admission) -> u16 {
        match who {
            Admission::Refused(refusal) => refusal.wait().code,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_stranger_is_told_that_it_is_not_declared() {
        assert_eq!(code(World::new().ask(key(1), &[mac(9)], None, Class::Generic)), wait::NOT_DECLARED);
    }

    #[test]
    fn any_of_several_macs_names_the_machine() {
        for n in [1, 2] {
            assert_eq!(
                code(World::new().ask(key(1), &[mac(9), mac(n)], Some("S1"), Class::MiniPc)),
                wait::NOT_ADMITTED
            );
        }
    }

    #[test]
    fn a_window_takes_the_first_key_and_no_second() {
        let mut world = World::new();
        world.window = Some(Vec::new());
        assert_eq!(world.ask(key(1), &[mac(1)], Some("S1"), Class::MiniPc), Admission::ByWindow(name("a")));
        world.admitted.insert(name("a"), key(1));
        world.window = Some(vec![name("a")]);
        assert_eq!(world.ask(key(1), &[mac(1)], Some("S1"), Class::MiniPc), Admission::Admitted(name("a")));
        assert_eq!(code(world.ask(key(2), &[mac(1)], Some("S1"), Class::MiniPc)), wait::OTHER_KEY);
    }

    #[test]
    fn a_window_takes_a_machines_key_once_even_when_it_was_removed_again() {
        let mut world = World::new();
        world.window = Some(vec![name("a")]);
        assert_eq!(code(world.ask(key(2), &[mac(1)], Some("S1"), Class::MiniPc)), wait::NOT_ADMITTED);
    }

    #[test]
    fn another_named_class_is_refused_and_a_generic_one_is_not() {
        let mut world = World::new();
        world.window = Some(Vec::new());
        assert_eq!(code(world.ask(key(1), &[mac(3)], None, Class::MiniPc)), wait::WRONG_CLASS);
        assert_eq!(world.ask(key(1), &[mac(3)], None, Class::Generic), Admission::ByWindow(name("b")));
    }

    #[test]
    fn another_serial_is_refused_and_so_is_none() {
        let mut world = World::new();
        world.window = Some(Vec::new());
        for serial in [Some("S2"), None] {
            assert_eq!(code(world.ask(key(1), &[mac(1)], serial, Class::MiniPc)), wait::OTHER_MACHINE);
        }
        assert_eq!(world.ask(key(1), &[mac(1)], Some("S1"), Class::MiniPc), Admission::ByWindow(name("a")));
    }

    #[test]
    fn macs_of_two_machines_are_ambiguous() {
        assert_eq!(
            code(World::new().ask(key(1), &[mac(1), mac(3)], None, Class::Generic)),
            wait::TWO_MACHINES
        );
    }

    #[test]
    fn a_machine_that_keeps_its_system_joins_with_it_and_not_from_the_boot_image() {
        let mut world = World::new();
        world.window = Some(Vec::new());
        let spark = |world: &World, system| world.ask_with(system, key(1), &[mac(4)], None, Class::DgxSpark);
        assert_eq!(code(spark(&world, OwnSystem::NotInstalled)), wait::INSTALL_BY_HAND);
        assert_eq!(spark(&world, OwnSystem::Adopted), Admission::ByWindow(name("spark")));
        world.admitted.insert(name("spark"), key(1));
        assert_eq!(spark(&world, OwnSystem::Adopted), Admission::Admitted(name("spark")));
        // Muster installed it when its configuration said so.
        assert_eq!(spark(&world, OwnSystem::Installed), Admission::Admitted(name("spark")));
        assert_eq!(code(spark(&world, OwnSystem::NotInstalled)), wait::INSTALL_BY_HAND);
    }

    #[test]
    fn a_machine_that_is_to_be_installed_is_not_adopted() {
        let mut world = World::new();
        world.window = Some(Vec::new());
        let refused = world.ask_with(OwnSystem::Adopted, key(1), &[mac(1)], Some("S1"), Class::MiniPc);
        assert_eq!(refused, Admission::Refused(AdmissionRefusal::ToBeInstalled { name: name("a") }));
    }

    #[test]
    fn an_admitted_key_on_another_machines_macs_is_refused() {
        let mut world = World::new();
        world.admitted.insert(name("a"), key(1));
        assert_eq!(world.ask(key(1), &[mac(9)], None, Class::MiniPc), Admission::Admitted(name("a")));
        assert_eq!(code(world.ask(key(1), &[mac(3)], None, Class::Generic)), wait::OTHER_MACHINE);
    }
}
