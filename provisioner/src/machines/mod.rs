//! Who a machine is, and whether its disk may be written.

/// Recognises machines, and decides whether their keys are admitted.
pub mod admission;
/// Chooses the disk that a machine is installed on.
pub mod disks;
/// Decides whether a machine boots, is installed, or waits.
pub mod install_rules;
/// Makes the kubelet keep memory free.
pub mod kubelet_memory;
