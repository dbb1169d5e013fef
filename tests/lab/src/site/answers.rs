//! Keeps the output of `muster` in the run's directory, where the search for secrets reads it.

use super::{MINUTE, Site};
use anyhow::{Context, Result};
use rig::provisioner::Output;
use std::fs;
use std::process::Command;

impl Site {
    /// Runs `muster`, and keeps its stdout and exit code in a file below `answers`. `from` says who answers, and begins
    /// the file's name. Returns the exit code.
    pub(crate) fn keep_answer(&self, from: &str, args: &[&str]) -> Result<Option<i32>> {
        let answers = self.dir.join("answers");
        fs::create_dir_all(&answers).with_context(|| answers.display().to_string())?;
        let Output { code, stdout, .. } = self.provisioner.run(args, MINUTE)?;
        let file = answers.join(format!("{from}_{}", args.join("_")));
        let kept = format!("{stdout}\nexit code {code:?}\n");
        fs::write(&file, kept).with_context(|| file.display().to_string())?;
        Ok(code)
    }

    /// Creates a support bundle and unpacks it, because the search for secrets cannot read compressed files.
    pub(crate) fn keep_bundle(&self) -> Result<()> {
        let (packed, unpacked) = (self.dir.join("support.tar.zst"), self.dir.join("support.tar"));
        let args = ["support-bundle".as_ref(), "--output".as_ref(), packed.as_os_str()];
        self.provisioner.check(&args, 3 * MINUTE)?;
        let mut zstd = Command::new("zstd");
        netns::said(zstd.args(["-dqf", "--rm"]).arg(&packed).arg("-o").arg(&unpacked)).map(drop)
    }
}
