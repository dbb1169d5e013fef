//! Compiles `cuda-check/main.c`, which the agent embeds. It links to glibc even if the agent does not.

#![allow(clippy::disallowed_types, reason = "that rule is for the running agent")]

use std::env::{consts::ARCH, var};
use std::error::Error;
use std::process::Command;

const SOURCE: &str = "cuda-check/main.c";
/// A C compiler for the target's architecture and glibc, with its options. `scripts/build-static.sh` sets it.
const COMPILER_VARIABLE: &str = "MUSTER_GLIBC_CC";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={SOURCE}");
    println!("cargo::rerun-if-env-changed={COMPILER_VARIABLE}");
    let arch = var("CARGO_CFG_TARGET_ARCH")?;
    let default = if arch == ARCH { "cc".into() } else { format!("{arch}-linux-gnu-gcc") };
    let compiler = var(COMPILER_VARIABLE).unwrap_or(default);
    let mut words = compiler.split_whitespace();
    let status = Command::new(words.next().unwrap_or_default())
        .args(words)
        .args(["-Os", "-s", SOURCE, "-ldl", "-o", &format!("{}/cuda-check", var("OUT_DIR")?)])
        .status()
        .map_err(|error| format!("cannot run `{compiler}`: {error} (hint: set {COMPILER_VARIABLE})"))?;
    if status.success() { Ok(()) } else { Err(format!("`{compiler}` cannot compile {SOURCE}").into()) }
}
