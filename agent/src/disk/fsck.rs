//! Checks an ext4 file system with `e2fsck` before it is mounted.

use crate::program::{FileSystemTool, Program};
use anyhow::bail;
use std::path::Path;

/// Replays the journal after a power cut, and repairs what can be repaired without losing files. This takes
/// long only if the kernel has found errors before. `Err` means damage that only an operator may repair.
pub(crate) fn repair(partition: &Path) -> anyhow::Result<()> {
    let output =
        match Program::without_timeout(FileSystemTool::E2fsck).arg("-p").arg(partition).run_blocking() {
            Ok(output) => output,
            Err(error) => {
                tracing::warn!(%error, "cannot run e2fsck");
                return Ok(());
            }
        };
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said).trim().replace('\n', "; ");
    match output.status.code() {
        Some(0) => tracing::debug!(said, "e2fsck: nothing to repair"),
        Some(1..4) => tracing::warn!(said, "e2fsck repaired {}", partition.display()),
        Some(4..8) => bail!("e2fsck cannot repair it without losing files: {said}"),
        // It could not check. Mounting then shows whether something is wrong.
        Some(_) | None => tracing::warn!(said, status = %output.status, "e2fsck failed"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;
    use std::process::Command;
    use tempfile::TempDir;

    fn run(program: &str, args: &[&str], partition: &Path) -> bool {
        let output = Command::new(program).args(args).arg(partition).output().unwrap();
        println!("{program} {args:?}: {output:?}");
        output.status.success()
    }

    fn partition() -> (TempDir, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let partition = folder.path().join("data");
        std::fs::File::create(&partition).unwrap().set_len(16 << 20).unwrap();
        assert!(run("mke2fs", &["-q", "-F", "-t", "ext4", "-b", "4096"], &partition));
        (folder, partition)
    }

    #[test]
    #[ignore = "needs mke2fs"]
    fn errors_that_the_kernel_found_are_repaired_and_others_are_left_to_an_operator() {
        let (_folder, partition) = partition();
        repair(&partition).unwrap();

        // What ext4 leaves after an error: the state says so, and a count of links is wrong.
        assert!(run("debugfs", &["-w", "-R", "sif <11> links_count 9"], &partition));
        assert!(run("debugfs", &["-w", "-R", "ssv state 2"], &partition));
        assert!(!run("e2fsck", &["-f", "-n"], &partition), "the damage must be real");
        repair(&partition).unwrap();
        assert!(run("e2fsck", &["-f", "-n"], &partition), "it is repaired");

        // The root directory is no directory any more.
        assert!(run("debugfs", &["-w", "-R", "sif <2> mode 0100644"], &partition));
        assert!(run("debugfs", &["-w", "-R", "ssv state 2"], &partition));
        let error = repair(&partition).unwrap_err().to_string();
        assert!(error.contains("without losing files"), "{error}");
    }
}
