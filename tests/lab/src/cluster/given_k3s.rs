//! Looks at the k3s in the directory of `--k3s` or `--upgrade`: its version, and whether it is a stand-in.

use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GivenK3s {
    pub(super) folder: PathBuf,
    /// Its version, if that is one of a release. `None` also if it does not run on this host.
    pub(super) version: Option<String>,
    /// Its version as it prints it, and as nodes report it. `None` if it does not run on this host.
    pub(super) says: Option<String>,
    /// There is a file `STAND-IN` beside it.
    pub(super) stand_in: bool,
}

impl GivenK3s {
    /// `option` is for error messages.
    pub(super) fn look(option: &str, folder: &Path) -> Result<Self> {
        let folder = folder
            .canonicalize()
            .with_context(|| format!("{option} {}: no such directory", folder.display()))?;
        let places = ["x86_64/k3s", "aarch64/k3s", "k3s", "k3s-arm64"];
        ensure!(
            places.iter().any(|place| folder.join(place).is_file()),
            "{option} {}: k3s not found\nhint: the directory must contain the file `k3s` of a release",
            folder.display()
        );
        let stand_in =
            ["", "x86_64", "aarch64"].iter().any(|arch| folder.join(arch).join("STAND-IN").exists());
        let says = program(&folder, std::env::consts::ARCH).and_then(|program| version(&program));
        let version = says.clone().filter(|says| is_release(says));
        Ok(Self { folder, version, says, stand_in })
    }
}

/// The program for this architecture, under one of the names that a release or the lab's stand-in has.
fn program(folder: &Path, arch: &str) -> Option<PathBuf> {
    let asset = if arch == "aarch64" { "k3s-arm64" } else { "k3s" };
    [folder.join(arch).join("k3s"), folder.join(asset), folder.join("k3s")]
        .into_iter()
        .find(|path| path.is_file())
}

/// Runs a copy of it, because a download is not executable.
fn version(program: &Path) -> Option<String> {
    // The stand-in reads its version from this file, which a copy would not find.
    if let Ok(version) = std::fs::read_to_string(program.with_file_name("standin-version")) {
        return Some(version.trim().to_owned());
    }
    let copy = std::env::temp_dir().join(format!("muster-lab-k3s-{}", std::process::id()));
    // A file that this process writes can be inherited by another thread's child, and is then too busy to run.
    let copied = netns::said(Command::new("install").args(["-m", "700"]).arg(program).arg(&copy));
    let mut command = Command::new("timeout");
    command.arg("60").arg(&copy).arg("--version");
    let text = copied.ok().and_then(|_| netns::said(&mut command).ok());
    let _ = std::fs::remove_file(&copy);
    said(&text?)
}

/// `k3s version v1.36.3+k3s1 (66a14f0e)`, then the version of Go.
fn said(text: &str) -> Option<String> {
    text.lines().next()?.strip_prefix("k3s version ")?.split_whitespace().next().map(str::to_owned)
}

/// Whether `cluster.toml` accepts this version. A k3s that someone built may have one of another form.
fn is_release(version: &str) -> bool {
    let number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let parts = version.strip_prefix('v').and_then(|version| version.split_once("+k3s"));
    parts.is_some_and(|(kubernetes, build)| {
        kubernetes.split('.').count() == 3 && kubernetes.split('.').all(number) && number(build)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_download_tells_its_version_and_stays_as_it_is() {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("k3s");
        let script = "#!/bin/sh\necho 'k3s version v1.40.0+k3s2 (abc)'\necho 'go version go1.30'\n";
        std::fs::write(&program, script).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o644)).unwrap();
        let given = GivenK3s::look("--k3s", folder.path()).unwrap();
        assert_eq!((given.version.as_deref(), given.stand_in), (Some("v1.40.0+k3s2"), false));
        assert_eq!(program.metadata().unwrap().permissions().mode() & 0o777, 0o644);
        std::fs::write(folder.path().join("STAND-IN"), "a script").unwrap();
        assert!(GivenK3s::look("--k3s", folder.path()).unwrap().stand_in);
    }

    #[test]
    fn a_directory_without_k3s_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let error = GivenK3s::look("--upgrade", folder.path()).unwrap_err().to_string();
        assert!(
            error.starts_with("--upgrade ") && error.contains("k3s not found") && error.contains("hint: "),
            "{error}"
        );
        assert!(GivenK3s::look("--k3s", &folder.path().join("missing")).is_err());
    }

    #[test]
    fn only_a_release_has_a_version_for_cluster_toml() {
        assert_eq!(said("k3s version v1.36.3+k3s1 (66a14f0e)\n").as_deref(), Some("v1.36.3+k3s1"));
        assert_eq!((said(""), said("muster 0.1.0")), (None, None));
        assert!(is_release("v1.36.3+k3s1"));
        for other in ["", "v1.36.3-k3s1", "v1.36.3+k3s-66a14f0e", "v1.36+k3s1"] {
            assert!(!is_release(other), "{other}");
        }
    }
}
