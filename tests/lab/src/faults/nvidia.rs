//! Fault test `nvidia`: a machine without a GPU is installed with the image of `[image] nvidia`. Its checks are in
//! tests/nvidia/on-node.sh.

use super::Passed;
use super::custom_image::register_parts;
use super::machine::{LONG, passed};
use super::new_system::{address, settle, start};
use crate::site::Site;
use anyhow::{Result, ensure};
use serde_json::json;
use std::fs::File;
use std::path::Path;

pub(super) fn run_test(site: &mut Site, bin: &Path) -> Result<Passed> {
    site.provisioner.edit(|config| config.set("image", "nvidia", "550"));
    site.provisioner.check(&["apply", "--yes"], LONG)?;
    register_parts(site, bin, "nvidia")?;
    let since = start(site)?;
    settle(site, since)?;
    let status = site.provisioner.run(&["status", "--verbose"], LONG)?.stdout;
    ensure!(!status.contains("[image]"), "{status}");

    let mut ssh = site.provisioner.command("ssh");
    ssh.args([&address(site)?, "tar -xC /var/tmp && /var/tmp/kit/on-node.sh"]);
    let found = netns::said(ssh.stdin(File::open(bin.join("nvidia/kit.tar"))?))?;
    site.one_install()?;
    let found = found.trim().replace('\n', "; ");
    passed(
        format!("ready with no failed unit; {found} (the repository and the GPU are stand-ins)"),
        json!({}),
    )
}
