//! Unpacks into `DATA_DIR/data/HASH` as the released k3s does (cmd/k3s/main.go), with small files in place of programs.
//!
//! As in k3s, nothing is flushed, and later commands only test whether the directory exists. So a power cut can leave
//! truncated files that every later command fails on.

use crate::base::log;
use crate::base::paths::Paths;
use crate::base::pki::sha256_hex;
use anyhow::{Context, ensure};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

/// The commands for which k3s unpacks itself. `--version` is not one of them.
pub const COMMANDS: [&str; 4] = ["server", "agent", "kubectl", "etcd-snapshot"];
const PROGRAMS: [&str; 2] = ["k3s", "runc"];

/// Unpacks this release unless its directory exists, and returns its `bin` directory. Fails if a program is truncated.
pub fn bin(paths: &Paths, release: &str) -> anyhow::Result<PathBuf> {
    let data = paths.data.join("data");
    let directory = data.join(sha256_hex(release.as_bytes()));
    let bin = directory.join("bin");
    if !bin.join("k3s").exists() {
        extract(&data, &directory, release).context("extracting data")?;
    }
    // k3s checks nothing here. It runs the programs, and the kernel refuses them.
    for name in PROGRAMS {
        let program = bin.join(name);
        let found = fs::read(&program).with_context(|| format!("exec {} failed", program.display()))?;
        let is_whole = found == contents(name, release).as_bytes();
        ensure!(is_whole, "exec {} failed: exec format error", program.display());
    }
    Ok(bin)
}

fn contents(program: &str, release: &str) -> String {
    format!("stand-in for {program} of k3s {release}\n")
}

fn extract(data: &Path, directory: &Path, release: &str) -> io::Result<()> {
    fs::create_dir_all(data)?;
    let lock = data.join(".lock");
    log::info(&format!("Acquiring lock file {}", lock.display()));
    let lock = File::create(lock)?;
    lock.lock()?;
    if directory.exists() {
        return Ok(());
    }
    log::info(&format!("Preparing data dir {}", directory.display()));
    let temporary = PathBuf::from(format!("{}-tmp", directory.display()));
    let _none = fs::remove_dir_all(&temporary);
    let bin = temporary.join("bin");
    fs::create_dir_all(&bin)?;
    let mut sums = String::new();
    for name in PROGRAMS {
        let contents = contents(name, release);
        sums += &format!("{}  {name}\n", sha256_hex(contents.as_bytes()));
        fs::write(bin.join(name), contents)?;
    }
    fs::write(bin.join(".sha256sums"), sums)?;
    fs::rename(temporary, directory)?;
    let current = data.join("current");
    if current.is_symlink() {
        fs::rename(&current, data.join("previous"))?;
    }
    symlink(directory, current)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_release_unpacks_once_and_a_truncated_one_fails_until_it_is_gone() {
        let root = tempfile::tempdir().unwrap();
        let paths = Paths::new(root.path(), None);
        let linked = |name: &str| fs::read_link(paths.data.join("data").join(name)).unwrap().join("bin");
        let (old, new) = (bin(&paths, "v1").unwrap(), bin(&paths, "v2").unwrap());
        assert_eq!(bin(&paths, "v1").unwrap(), old);
        assert_eq!((linked("previous"), linked("current")), (old, new.clone()));
        fs::write(new.join("k3s"), "").unwrap();
        for _ in 0..2 {
            assert!(bin(&paths, "v2").unwrap_err().to_string().ends_with("exec format error"));
        }
        fs::remove_dir_all(new.parent().unwrap()).unwrap();
        assert_eq!(bin(&paths, "v2").unwrap(), new);
    }
}
