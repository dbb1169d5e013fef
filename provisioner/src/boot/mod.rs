//! Decides who gets which answer to a network boot. Pure: packets, tables and the time are arguments;
//! `serve` has the sockets.

/// Answers one DHCP packet.
pub mod answer;
/// What another DHCP server must say for machines to boot.
pub mod dhcp_setting;
/// Events of the boot servers.
pub mod event;
/// Recognises firmware that boots over the network.
pub mod firmware;
/// Finds the files that are served, by name.
pub mod published;
/// Remembers machines that boot over the network and are not declared.
pub mod seen;
/// Declared machines and what they boot.
pub mod table;
