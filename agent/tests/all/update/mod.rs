//! OS updates, on the disk in memory.

/// The firmware's boot manager.
mod firmware;
/// An installed machine with a firmware, and a PID 1 that only chooses its system.
mod machine;

/// The trial's entry in the boot order.
mod boot_order;
/// A power cut at every write and flush.
mod cuts;
/// Refusals, which write nothing.
mod refusals;
/// Updates and rollbacks, without cuts.
mod scenarios;
