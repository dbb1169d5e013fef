//! The codes of all conditions, with their severities. docs/troubleshooting.md explains each one.

use super::Severity;
use crate::ids::words;

macro_rules! codes {
    ($($variant:ident = $word:literal, $severity:ident;)+) => {
        words!(
            /// What a condition is about. A released word never changes. The order is that of display: a cause comes
            /// before its symptoms.
            ConditionCode { $($variant = $word),+ }
        );

        impl ConditionCode {
            pub fn severity(self) -> Severity {
                match self {
                    $(Self::$variant => Severity::$severity,)+
                }
            }
        }
    };
}

codes! {
    // The cluster.
    Frozen = "frozen", Blocking;
    Teardown = "teardown", Blocking;
    MissingServers = "missing-servers", Blocking;
    ClusterStopped = "cluster-stopped", Blocking;
    QuorumUnknown = "quorum-unknown", Blocking;
    RedundancyLost = "redundancy-lost", Warning;
    VipUnheld = "vip-unheld", Warning;
    VipConflict = "vip-conflict", Warning;
    EraseUnfinished = "erase-unfinished", Warning;
    RetiredMachine = "retired-machine", Warning;
    OsUpdateFailed = "os-update-failed", Warning;
    ImageMismatch = "image-mismatch", Warning;
    UnappliedEdits = "unapplied-edits", Warning;
    UnusableSetting = "unusable-setting", Warning;
    SnapshotStale = "snapshot-stale", Warning;
    BackupFailed = "backup-failed", Warning;
    WebhookFailing = "webhook-failing", Warning;
    RegistryPassword = "registry-password", Warning;
    ManifestsBlocked = "manifests-blocked", Warning;
    ManifestsFailed = "manifests-failed", Warning;
    ManifestsSuperseded = "manifests-superseded", Warning;
    RolloutPaused = "rollout-paused", Warning;
    PermitHeld = "permit-held", Info;
    OsUpdatePending = "os-update-pending", Progress;
    ManifestsPending = "manifests-pending", Progress;
    DiscoveryOpen = "discovery-open", Info;
    AdmissionOpen = "admission-open", Info;
    MachinesDiscovered = "machines-discovered", Info;
    UnknownMachines = "unknown-machines", Info;
    UnknownBootFailed = "unknown-boot-failed", Info;

    // A machine, seen from outside.
    QuorumLost = "quorum-lost", Blocking;
    Removed = "removed", Info;
    BootFailed = "boot-failed", Blocking;
    NotAdopted = "not-adopted", Blocking;
    NotAdmitted = "not-admitted", Blocking;
    WrongHardware = "wrong-hardware", Blocking;
    StillMember = "still-member", Blocking;
    DiskNotEmpty = "disk-not-empty", Blocking;
    NoDisk = "no-disk", Blocking;
    MissingImage = "missing-image", Blocking;
    InstallFailed = "install-failed", Blocking;
    InstallWaits = "install-waits", Blocking;
    ChangeWaits = "change-waits", Progress;
    OtherKey = "other-key", Blocking;
    Silent = "silent", Blocking;
    Unseen = "unseen", Blocking;
    Starting = "starting", Progress;
    ReportOverdue = "report-overdue", Info;
    AgentTooNew = "agent-too-new", Warning;
    Cloned = "cloned", Warning;

    // A node: causes.
    AddressConflict = "address-conflict", Warning;
    SystemDiskUnusable = "system-disk-unusable", Blocking;
    EtcdFull = "etcd-full", Blocking;
    DataDiskUnusable = "data-disk-unusable", Blocking;
    NeedsProvisioner = "needs-provisioner", Blocking;
    Address = "address", Warning;
    Clock = "clock", Warning;
    Download = "download", Warning;
    StartRefused = "start-refused", Blocking;
    K3sCrashing = "k3s-crashing", Blocking;
    EtcdFailing = "etcd-failing", Blocking;
    RuntimeHung = "runtime-hung", Blocking;
    NodeDeleted = "node-deleted", Blocking;
    NodePressure = "node-pressure", Blocking;
    KubeletUnhealthy = "kubelet-unhealthy", Blocking;
    StateFiles = "state-files", Warning;
    UpdateRefused = "update-refused", Warning;
    CommandRefused = "command-refused", Warning;
    Other = "other", Blocking;

    // A node: readiness checks.
    K3sNotStarted = "k3s-not-started", Blocking;
    K3sDown = "k3s-down", Blocking;
    EtcdUnhealthy = "etcd-unhealthy", Blocking;
    ApiUnavailable = "api-unavailable", Blocking;
    KataMissing = "kata-missing", Blocking;
    NoVirtualization = "no-virtualization", Blocking;
    NodeNotReady = "node-not-ready", Blocking;
    TaintMissing = "taint-missing", Blocking;
    GpuUnusable = "gpu-unusable", Blocking;
    CertificatesExpire = "certificates-expire", Blocking;
    ClusterWaits = "cluster-waits", Progress;
    ProvisionerUnreachable = "provisioner-unreachable", Info;

    // A node: warnings.
    NameClaimed = "name-claimed", Warning;
    ReinstallDue = "reinstall-due", Warning;
    HostFiles = "host-files", Warning;
    StatusPorts = "status-ports", Warning;
    KataProblem = "kata-problem", Warning;
    Registries = "registries", Warning;
    OsSlot = "os-slot", Warning;
    VipUnavailable = "vip-unavailable", Warning;
    SystemDiskFull = "system-disk-full", Warning;
    DataDiskFull = "data-disk-full", Warning;
    GpuHealth = "gpu-health", Warning;
    DiskHealth = "disk-health", Warning;
    NicReset = "nic-reset", Warning;
    UncleanRestarts = "unclean-restarts", Warning;
    SettingsFailed = "settings-failed", Warning;
    ManifestKept = "manifest-kept", Warning;
    StartOverdue = "start-overdue", Warning;
    KernelArgsLost = "kernel-args-lost", Warning;
    AgentTooOld = "agent-too-old", Warning;
    BootEntryFailed = "boot-entry-failed", Warning;
    OsOutdated = "os-outdated", Warning;
    SettingsPending = "settings-pending", Progress;
    RebootRequired = "reboot-required", Info;
    KernelPinned = "kernel-pinned", Info;
    Cordoned = "cordoned", Info;
}
