//! Makes network namespaces for tests and the lab, with `ip netns`.
//!
//! Tests can run at the same time: every name contains the process that made it. A namespace is removed with its
//! `Netns`. If a test is killed, the next one removes what it has left.

/// One namespace, and the programs in it.
mod namespace;
/// Makes names that contain their process, and removes what dead processes have left.
mod owner;
/// Runs programs, and checks that they are installed.
mod program;
/// Ends waits on Ctrl-C.
pub mod stop;
/// A network switch with hosts.
mod switch;

pub use namespace::Netns;
pub use owner::{remove_folders, remove_leftovers, unique};
pub use program::{check_host, must, require, said};
pub use switch::{BRIDGE, Switch};
