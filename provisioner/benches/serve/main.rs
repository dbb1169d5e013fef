//! Measures the static programs in `target/dist` (or `MUSTER_DIST`), and prints each limit beside its result.
//!
//! `cargo bench --profile dev -p muster --bench serve [-- tftp|loss|http|nodes|storm|scale|writes]...`; needs root. Exits
//! with 1 if a limit is missed. This program only plays the clients, which spend their time in the kernel. So
//! it needs no optimised build.
#![allow(clippy::unwrap_used, reason = "a bench that cannot run ends")]

/// `muster status` with seven agents, and their memory.
mod nodes;
/// TFTP and HTTP beside other servers.
mod peers;
/// The provisioner's cost with 7 and with 70 nodes.
mod scale;
/// The provisioner's memory while two hundred machines boot.
mod storm;
#[allow(dead_code, reason = "the tests use the rest")]
#[path = "../../tests/all/support/mod.rs"]
mod support;
/// What an idle provisioner writes to its disk.
mod writes;

use std::process::ExitCode;
use support::lan::QuietLan;

const BOOT_FILE: &str = "boot-x86_64.efi";

fn main() -> ExitCode {
    let mut parts: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    if parts.is_empty() {
        parts = ["tftp", "loss", "http", "nodes", "storm", "scale", "writes"].map(String::from).into();
    }
    let mut met = true;
    for part in parts {
        let lan = QuietLan::with(&["ss"]);
        met &= match part.as_str() {
            "tftp" => peers::tftp(&lan),
            "loss" => peers::loss(&lan),
            "http" => peers::http(&lan),
            "nodes" => nodes::measure(&lan),
            "storm" => storm::measure(&lan),
            "scale" => scale::measure(&lan),
            "writes" => writes::measure(&lan),
            other => panic!("there is no part `{other}`"),
        };
    }
    ExitCode::from(u8::from(!met))
}

/// The path of a static program.
fn dist(program: &str) -> String {
    let folder =
        std::env::var("MUSTER_DIST").unwrap_or(concat!(env!("CARGO_MANIFEST_DIR"), "/../target/dist").into());
    let path = std::fs::canonicalize(format!("{folder}/{program}-{}", std::env::consts::ARCH));
    path.expect("scripts/build-static.sh has made the programs").display().to_string()
}

fn at_most(what: &str, seen: f64, limit: f64) -> bool {
    row(what, seen, &format!("≤ {limit}"), seen <= limit)
}

fn at_least(what: &str, seen: f64, limit: f64) -> bool {
    row(what, seen, &format!("≥ {limit}"), seen >= limit)
}

fn row(what: &str, seen: f64, limit: &str, met: bool) -> bool {
    println!("{what:<50} {seen:8.2}   budget {limit:6}   {}", if met { "met" } else { "MISSED" });
    met
}

fn percentile(mut values: Vec<f64>, percent: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    values[(values.len() * percent).div_ceil(100) - 1]
}
