//! Clients of the provisioner, its store, the agents, Kubernetes and SSH.

pub(crate) mod credential;
pub(crate) mod kubernetes;
pub(crate) mod lan;
pub(crate) mod provisioner;
pub(crate) mod ssh;
pub(crate) mod store_access;
pub(crate) mod sudo;

pub(crate) fn new_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}
