//! The firmware's variables, and the boot entries in them.

/// Boot entries and the boot order.
pub mod bootentry;
/// EFI variables through efivarfs.
pub mod efivars;
