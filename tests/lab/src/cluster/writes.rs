//! Uses the rig's writer with servers that are known by their names.

use super::Run;
use anyhow::{Context, Result};
use rig::clients::writer::Writer;
use rig::status::Machine;
use std::net::Ipv4Addr;

impl Run<'_> {
    /// Writes through these servers. Returns after the first acknowledged write, with their addresses.
    pub(super) fn start_writer(&self, servers: &[impl AsRef<str>]) -> Result<(Writer, Vec<Ipv4Addr>)> {
        // The writer does not keep its kubeconfig. This one is searched for secrets.
        self.site.provisioner.kubeconfig(&[])?;
        let address = |name: &_| Ok(self.host(AsRef::as_ref(name))?.parse()?);
        let addresses = servers.iter().map(address).collect::<Result<Vec<_>>>()?;
        Ok((Writer::start(&self.site, &addresses)?, addresses))
    }

    pub(super) fn host(&self, name: &str) -> Result<&str> {
        self.site.last.machine(name).and_then(Machine::host).with_context(|| format!("{name} has no address"))
    }
}
