//! Switches machines on and off, from the operator's own host.

pub(crate) mod plug;
pub(crate) mod port;
pub(crate) mod stop;
pub(crate) mod wake;
