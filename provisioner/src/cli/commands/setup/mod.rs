//! The group "Set up step by step" of `muster --help`.

pub(crate) mod admission;
pub(crate) mod check;
pub(crate) mod discovery;
pub(crate) mod doctor;
pub(crate) mod fetch;
pub(crate) mod image;
pub(crate) mod init;
pub(crate) mod serve;
