//! Why an operator's request about a machine is refused.

use super::admission::AdmissionRefusal;
use super::disks::NoDisk;
use super::install_rules::InstallRefused;
use super::target_disk::WrongDisk;
use crate::api::problem::no_such_machine_among;
use crate::config::checked::{Config, MachineConfig};
use crate::store::StoreError;
use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;

#[derive(Debug, thiserror::Error)]
pub enum MachineError {
    #[error("`{0}` is still a working member of etcd on its old machine\nhint: power it off, and try again")]
    StillVotes(NodeName),
    #[error("{0}")]
    NoSuchMachine(String),
    #[error(
        "key {key} has not asked to be `{name}`\nhint: muster node show {name} lists the keys that have; a new machine needs muster discovery open, and a network boot"
    )]
    NoSuchKey { name: NodeName, key: Fingerprint },
    #[error("key {key} is already admitted as `{other}`")]
    KeyOfAnother { key: Fingerprint, other: NodeName },
    #[error("`{name}` is installed under key {admitted}\nhint: {hint}")]
    Installed { name: NodeName, admitted: Fingerprint, hint: String },
    #[error(
        "`{0}` keeps its own OS, so nothing is installed on it\nhint: muster adopt {0} --ssh USER@HOST; or write os = \"muster\" in cluster.toml and muster apply, to replace that OS"
    )]
    KeepsItsSystem(NodeName),
    #[error("`{0}` is not admitted yet\nhint: muster node approve {0} FINGERPRINT")]
    NotAdmitted(NodeName),
    #[error("`{0}` is not in the cluster\nhint: muster node explain {0} says what to do next")]
    NotInCluster(NodeName),
    #[error("the hardware of `{0}` is not known yet\nhint: it must boot from the network once")]
    NoInventory(NodeName),
    #[error(
        "`{0}` is being installed on another disk\nhint: wait until muster status shows it as ready, and run this command again"
    )]
    InstallsOnOtherDisk(NodeName),
    #[error(
        "`{0}` cannot get a new machine and a new name in one step\nhint: restore its name in cluster.toml, and rename it afterwards"
    )]
    RenamedAndReplaced(NodeName),
    #[error(
        "the agent of `{0}` is too old to install itself under another name\nhint: muster image build, then muster apply --system"
    )]
    CannotRename(NodeName),
    #[error(
        "two machines run as `{0}`, so the order could reach the wrong one\nhint: turn the clone off, and wait a minute; muster node show {0} has both addresses"
    )]
    Cloned(NodeName),
    #[error("{0}")]
    Unfit(AdmissionRefusal),
    #[error(transparent)]
    WrongDisk(#[from] WrongDisk),
    #[error("{0}")]
    Order(#[from] InstallRefused),
    #[error(transparent)]
    Erase(#[from] EraseRefusal),
    #[error(
        "Kubernetes still has the Node of the old `{name}`, and rejects a different key for it\nhint: {hint}"
    )]
    OldNode { name: NodeName, hint: String },
    #[error("`{0}` started creating the cluster with another key\nhint: muster cluster init --abandon {0}")]
    BeganCluster(NodeName),
    #[error(
        "`{0}` still runs its own OS, and would only boot it again\nhint: muster node remove {0} releases it; then boot it from the network"
    )]
    StillAdopted(NodeName),
    #[error(
        "the applied cluster.toml has no registry `{host}` with the user `{username}`\nhint: add it to [registries], then run muster apply"
    )]
    NoSuchRegistry { host: String, username: String },
    #[error("no machine with key {0} is waiting to be added\nhint: muster discovery list")]
    NotWaiting(Fingerprint),
    #[error("discovery needs a boot image, and none is registered\nhint: muster image build")]
    NoBootImage,
    #[error(
        "the agent in the boot image is too old for discovery: it would write to the firmware of any PC that netboots\nhint: muster image build"
    )]
    OldBootImage,
    #[error("a window can be open for 1 minute to 24 hours")]
    WindowLength,
    #[error("no window is open")]
    NoWindow,
    #[error(transparent)]
    Store(#[from] StoreError),
}

pub fn declared<'a>(config: &'a Config, name: &NodeName) -> Result<&'a MachineConfig, MachineError> {
    config.machine(name).ok_or_else(|| {
        let names: Vec<&str> = config.machines.iter().map(|machine| machine.name.as_str()).collect();
        MachineError::NoSuchMachine(no_such_machine_among(name, &names))
    })
}

/// Why no erase is ordered.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EraseRefusal {
    #[error(
        "`{0}` keeps its own OS, which Muster never erases\nhint: muster node remove {0} deletes only what Muster and k3s have put on it"
    )]
    KeepsItsSystem(NodeName),
    #[error(
        "no disk of `{0}` is known to hold an install by Muster, so none can be erased\nhint: muster node remove {0} takes a node out without erasing it"
    )]
    NoInstall(NodeName),
    #[error("the machine that was `{name}` has since become `{other}`\nhint: muster node show {other}")]
    Reused { name: NodeName, other: NodeName },
    #[error("{0}")]
    Disk(NoDisk),
    #[error(
        "the agent of `{0}` is too old to erase its disk\nhint: muster image build, then muster apply --system; or muster node remove {0}, which keeps the disk"
    )]
    OldAgent(NodeName),
    #[error(
        "the agent on the disk of `{0}` is too old to erase it\nhint: muster image build, then muster discovery open, boot the machine from the network, and run muster node remove {0} --erase"
    )]
    OldRemovedAgent(NodeName),
    #[error(
        "`{0}` has not reported since the provisioner started, so it is unknown whether it can erase its disk\nhint: power it on and try again; or muster node remove {0} now, and erase it later"
    )]
    UnknownAgent(NodeName),
    #[error(
        "the disk or the install of `{0}` has changed since the question\nhint: muster node remove {0} --erase asks again"
    )]
    Changed(NodeName),
    #[error(
        "the removal of `{0}` has begun without --force\nhint: muster node cancel {0}, then muster node remove {0} --erase --force"
    )]
    BegunWithoutForce(NodeName),
    #[error(
        "no retired machine with key {0} waits in its boot image\nhint: power it on, and wait until muster status shows this key"
    )]
    NotRetired(Fingerprint),
    #[error("the install of {0} is not on exactly one disk\nhint: unplug its other disks, and restart it")]
    RetiredDiskUnknown(Fingerprint),
    #[error("the disk of {0} has changed since the question\nhint: muster node erase {0} asks again")]
    RetiredChanged(Fingerprint),
}
