//! The group "Get started" of `muster --help`.

pub(crate) mod kubeconfig;
pub(crate) mod up;
pub(crate) mod verify;
