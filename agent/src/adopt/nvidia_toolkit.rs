//! Warns of a version of NVIDIA's container toolkit whose containers lose their GPU when systemd reloads its units
//! (NVIDIA/nvidia-container-toolkit#1227).

use crate::program::Program;
use crate::state::Root;
use std::time::Duration;

const RUNTIME: &str = "/usr/bin/nvidia-container-runtime";
const FIRST_FIXED: (u32, u32) = (1, 18);

pub(super) fn describe_old_toolkit(root: &Root) -> Option<String> {
    // It prints its own version, and then fails if the machine has no runc yet.
    let output =
        Program::new(root.path(RUNTIME), Duration::from_secs(10)).arg("--version").run_blocking().ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let (_, version) = text.lines().next()?.split_once("NVIDIA Container Runtime version ")?;
    let mut parts = version.split('.').map_while(|part| part.parse().ok());
    ((parts.next()?, parts.next()?) < FIRST_FIXED).then(|| {
        format!(
            "with nvidia-container-toolkit {version}, running containers can lose their GPU when systemd reloads, \
             as it does now and for apt\nhint: upgrade it to 1.18 or later"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{scratch, write_program};

    #[test]
    fn a_toolkit_before_1_18_gets_a_warning() {
        let root = scratch();
        assert_eq!(describe_old_toolkit(&root), None);
        for (version, is_old) in [("1.9.0", true), ("1.17.8", true), ("1.18.0-rc.1", false), ("2.0.0", false)]
        {
            let script = format!("#!/bin/sh\necho NVIDIA Container Runtime version {version}; exit 1\n");
            write_program(&root, RUNTIME, script.as_bytes());
            assert_eq!(describe_old_toolkit(&root).is_some(), is_old, "{version}");
        }
    }
}
