//! The group "Back up and recover" of `muster --help`.

pub(crate) mod backup;
pub(crate) mod key;
pub(crate) mod restore;
