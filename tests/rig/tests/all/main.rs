//! Tests the rig itself. Needs none of Muster's programs and images.
#![allow(clippy::unwrap_used, reason = "a test may unwrap, its helpers too")]

mod disk;
mod guest;
mod lan;

use rig::lan::{Lan, dhcp};
use std::path::{Path, PathBuf};

/// An empty directory, different for each test. It stays, with the logs.
fn directory(test: &str) -> PathBuf {
    let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(test);
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).unwrap();
    dir
}

const TOOLS: &[&str] = &["ip", "ethtool", "dnsmasq", "tcpdump", "nft", "ss"];

/// A LAN with a DHCP server and a capture.
fn start_lan(dir: &Path) -> Lan {
    let mut lan = Lan::new(dir).unwrap();
    lan.start_capture().unwrap();
    lan.start_dhcp(&dhcp::servers()).unwrap();
    lan
}
