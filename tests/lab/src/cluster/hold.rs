//! `--hold`: keeps the cluster running after the checks, and prints how to log in.

use super::{Run, access};
use crate::say;
use anyhow::{Context, Result};
use netns::stop;
use std::time::Duration;

impl Run<'_> {
    /// Starts again what the checks have switched off, and waits for Ctrl-C.
    pub(super) fn hold(&mut self) -> Result<()> {
        self.site.provisioner.try_serve()?;
        for machine in self.site.guests.iter_mut().filter(|machine| !machine.is_on()) {
            machine.power_on()?;
        }
        let hosts =
            self.site.last.machines.iter().filter_map(|machine| Some((&*machine.name, machine.host()?)));
        let enter = self.site.dir.join("lan");
        std::fs::rename(self.site.provisioner.write_entrance(hosts)?, &enter)?;
        let enter = enter.display();
        let server =
            self.site.declared.iter().find(|machine| machine.role == "server").map_or("NAME", |m| &*m.name);
        say("the cluster keeps running until Ctrl-C. From another terminal, as root:");
        println!("  {enter} muster status");
        println!("  {enter} ssh {server}");
        println!("  {enter} ssh {server} k3s kubectl get nodes");
        if self.real_k3s {
            let link = self.site.provisioner.programs().join("kubectl");
            std::os::unix::fs::symlink(access::kubectl()?, link).context("linking `kubectl`")?;
            println!("  {enter} kubectl get nodes");
        }
        while stop::pause(Duration::from_secs(3600)).is_ok() {}
        stop::forget();
        say("shutting down and writing the report");
        Ok(())
    }
}
