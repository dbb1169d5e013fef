//! Fault test `usb-stick`: a machine that cannot boot from the network starts from the stick of `muster image usb`.

use super::machine::passed;
use super::{Passed, joins};
use crate::site::Site;
use anyhow::{Result, ensure};
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

pub(super) fn file(site: &Site) -> PathBuf {
    site.dir.join("stick.img")
}

pub(super) fn make(site: &Site) -> Result<()> {
    let stick = file(site);
    site.provisioner
        .check(&["image".as_ref(), "usb".as_ref(), stick.as_os_str()], Duration::from_secs(120))
        .map(drop)
}

pub(super) fn run_test(site: &mut Site) -> Result<Passed> {
    let stick = file(site);
    make(site)?;
    let written = std::fs::read(&stick)?;
    let joined = joins::run_test(site)?;
    site.one_install()?;
    let netboots = site.vm().spec().netboot_words();
    let lines = site.vm().console().lines();
    ensure!(!lines.iter().any(|line| line.text.contains(netboots)), "it has booted from the network");
    ensure!(std::fs::read(&stick)? == written, "something was written to the stick");
    passed(format!("it was installed once from the stick, which is unchanged; {}", joined.line), Value::Null)
}
