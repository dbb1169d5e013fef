//! Runs other tools, and makes loop devices.

use std::path::{Path, PathBuf};
use std::process::Command;

/// A loop device with blocks of a given size. It is detached when dropped.
pub(crate) struct Loop(pub(crate) PathBuf);

impl Loop {
    pub(crate) fn new(file: &Path, block_bytes: u32) -> Self {
        let args = ["--find", "--show", "--sector-size", &block_bytes.to_string(), file.to_str().unwrap()];
        Self(tool("losetup", &args).lines().next().unwrap().into())
    }

    pub(crate) fn name(&self) -> &str {
        self.0.file_name().unwrap().to_str().unwrap()
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        let detached = Command::new("losetup").arg("--detach").arg(&self.0).status();
        assert!(detached.unwrap().success());
    }
}

/// Runs the current test again under `unshare` with this option. Returns `true` in that run.
pub(crate) fn in_own_namespace(option: &str) -> bool {
    const INSIDE: &str = "MUSTER_TEST_NAMESPACE";
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let output = Command::new("unshare")
        .args([option, "--"])
        .arg(std::env::current_exe().unwrap())
        .args([
            "--exact",
            std::thread::current().name().unwrap(),
            "--include-ignored",
            "--nocapture",
            "--test-threads=1",
        ])
        .env(INSIDE, "1")
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains("1 passed"), "{said}");
    false
}

/// Runs a program that must succeed, and returns its output.
pub(crate) fn tool(program: &str, args: &[&str]) -> String {
    // An ordinary user's PATH often lacks the tools for disks.
    let path = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
    let output = Command::new(program)
        .env("PATH", path)
        .args(args)
        .output()
        .unwrap_or_else(|error| panic!("{program}: {error}"));
    let text =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
    assert!(output.status.success(), "{program} {args:?}: {text}");
    text
}
