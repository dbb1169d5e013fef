//! Fault test `secrets`: all machines are switched off, and nothing that the run has left may have a key or a token where it
//! does not belong: no disk, no log, no packet, no answer of `muster`.

use super::Passed;
use super::machine::passed;
use crate::secrets;
use crate::site::Site;
use anyhow::{Context, Result, bail};
use serde_json::json;
use std::fs;

/// What is in memory on a real machine.
const MEMORY: [&str; 2] = ["run", "tmp"];

pub(super) fn run_test(site: &mut Site) -> Result<Passed> {
    if site.orders()?.done == 0 {
        site.be_installed()?;
    }
    site.keep_answer("provisioner", &["status", "-o", "json"])?;
    site.keep_bundle()?;
    site.provisioner.try_stop()?;
    site.switch_off();
    let folder = site.dir.clone();
    for server in site.containers.drain(..) {
        for memory in MEMORY {
            fs::remove_dir_all(server.path(memory)).context("a container's memory")?;
        }
        // The search knows disks and firmware variables by their names in the lab.
        let name = &server.name;
        fs::rename(server.disk_path(), folder.join(format!("{name}.disk0")))?;
        fs::rename(server.key_path(), folder.join(format!("{name}.vars")))?;
    }
    // Its install was interrupted, so free blocks may have its own secrets.
    let interrupted = [site.vm().name().to_owned()];
    let canary = secrets::search(&folder, &site.declared, &|_| true, &interrupted)?;
    if !canary.found.is_empty() {
        bail!("{}: {}", canary.line(), canary.found.join("; "));
    }
    passed(canary.line(), json!(canary))
}
