//! Builds the GPU drivers that `cluster.toml` names before any machine boots. A DGX Spark's NIC needs that image's kernel.

use super::Up;
use super::service::retry;
use crate::cli::operations::artifacts::list_available;
use crate::cli::operations::image_build::gpu_drivers::add_declared_drivers;
use crate::cli::terminal::exit::Failure;

impl Up<'_> {
    pub(super) fn add_declared_nvidia_driver(&self) -> Result<(), Failure> {
        add_declared_drivers(&self.common, &self.config()?, &retry(|| list_available(&self.common))?)
    }
}
