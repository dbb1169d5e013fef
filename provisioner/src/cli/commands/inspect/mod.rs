//! The group "Inspect" of `muster --help`.

pub(crate) mod inventory;
pub(crate) mod status;
pub(crate) mod ui;
