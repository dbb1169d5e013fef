//! Directories that each hold one version of a program, and the symlink `current` to the one in use.
//!
//! A directory is filled as `<version>.partial`, flushed and then renamed,
//! so a directory without that suffix is complete.

use crate::durable::{make_folder, switch_link, sync_folder};
use crate::remove::remove_tree;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum VersionError {
    #[error("version `{version}` is not a valid directory name")]
    Name { version: String },
    #[error("cannot prepare {}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// One version below a base directory.
#[derive(Debug, Clone)]
pub struct Version {
    base: PathBuf,
    name: String,
}

impl Version {
    pub fn new(base: PathBuf, version: &str) -> Result<Self, VersionError> {
        let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '+' | '-' | '_');
        let sane = version.starts_with(|c: char| c.is_ascii_alphanumeric()) && version.chars().all(fits);
        let ours = version == "current" || version.ends_with(".partial") || version.ends_with(".damaged");
        if !sane || ours || version.len() > 100 {
            return Err(VersionError::Name { version: version.into() });
        }
        Ok(Self { base, name: version.into() })
    }

    /// The directory of the complete version.
    pub fn path(&self) -> PathBuf {
        self.base.join(&self.name)
    }

    pub fn partial(&self) -> PathBuf {
        self.base.join(format!("{}.partial", self.name))
    }

    pub fn current(base: &Path) -> Option<String> {
        fs::read_link(base.join("current")).ok()?.to_str().map(str::to_owned)
    }

    pub fn is_current(&self) -> bool {
        Self::current(&self.base).as_deref() == Some(&self.name)
    }

    /// Creates the directory to fill. Files from an earlier attempt stay.
    pub fn open_partial(&self) -> Result<PathBuf, VersionError> {
        let path = self.partial();
        make_folder(&path).map_err(|source| VersionError::Io { path: path.clone(), source })?;
        Ok(path)
    }

    /// Deletes the files of an earlier attempt.
    pub fn clear_partial(&self) -> Result<(), VersionError> {
        let path = self.partial();
        remove_tree(&path).map_err(|source| VersionError::Io { path, source })
    }

    /// Flushes the partial directory and renames it to its final name.
    pub fn complete(&self) -> Result<(), VersionError> {
        let (partial, path) = (self.partial(), self.path());
        let damaged = self.damaged();
        let done = (|| {
            // Flushing the whole file system is faster than flushing thousands of files.
            nix::unistd::syncfs(File::open(&partial)?)?;
            remove_tree(&damaged)?;
            if path.symlink_metadata().is_ok() {
                // A directory cannot replace a non-empty one.
                // After a crash at this point, the next attempt repairs it.
                fs::rename(&path, &damaged)?;
            }
            fs::rename(&partial, &path)?;
            sync_folder(&self.base)?;
            remove_tree(&damaged)
        })();
        done.map_err(|source| VersionError::Io { path, source })
    }

    /// Deletes the damaged directory that an interrupted [`Self::complete`] has left.
    pub fn clear_damaged(&self) -> Result<(), VersionError> {
        let path = self.damaged();
        remove_tree(&path).map_err(|source| VersionError::Io { path, source })
    }

    fn damaged(&self) -> PathBuf {
        self.base.join(format!("{}.damaged", self.name))
    }

    /// Deletes all versions except this one and `previous`, which may be needed to see what went wrong.
    pub fn remove_older(&self, previous: &str) -> Result<(), VersionError> {
        let io = |source| VersionError::Io { path: self.base.clone(), source };
        // Files of an earlier attempt, such as `4.1.0.partial`.
        let own = format!("{}.", self.name);
        for entry in fs::read_dir(&self.base).map_err(io)? {
            let entry = entry.map_err(io)?;
            let (name, kind) = (entry.file_name(), entry.file_type().map_err(io)?);
            let is_kept = name == *self.name || name == *previous || name.to_string_lossy().starts_with(&own);
            // `current` is a symlink.
            if is_kept || kind.is_symlink() {
                continue;
            }
            remove_tree(&entry.path()).map_err(io)?;
        }
        Ok(())
    }

    /// Before this version is downloaded, deletes all others but the one in use. A version of Kata has gigabytes, and a
    /// small disk has no room for three.
    pub fn make_room(&self) -> Result<(), VersionError> {
        match Self::current(&self.base).filter(|current| *current != self.name) {
            Some(current) => self.remove_older(&current),
            None => Ok(()),
        }
    }

    /// Points `current` to this version. Another version is replaced only if `may_replace`. Returns whether
    /// this one is current.
    pub fn switch(&self, may_replace: bool) -> Result<bool, VersionError> {
        let link = self.base.join("current");
        if !may_replace && fs::read_link(&link).is_ok_and(|now| now != Path::new(&self.name)) {
            return Ok(false);
        }
        switch_link(&link, Path::new(&self.name))
            .map(|_changed| true)
            .map_err(|source| VersionError::Io { path: link, source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    #[test]
    fn a_version_is_one_plain_directory_name() {
        for good in ["v1.36.3+k3s1", "4.1.0", "1"] {
            assert!(Version::new("/x".into(), good).is_ok(), "{good}");
        }
        for bad in [
            "",
            ".",
            "..",
            "a/b",
            "../x",
            "current",
            "1.partial",
            "1.damaged",
            ".hidden",
            "a b",
            &"1".repeat(101),
        ] {
            assert!(Version::new("/x".into(), bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn another_version_is_switched_to_only_when_allowed() {
        let root = scratch();
        let version = |name| Version::new(root.path("/k"), name).unwrap();
        for name in ["1", "2"] {
            fs::write(version(name).open_partial().unwrap().join("f"), name).unwrap();
            version(name).complete().unwrap();
        }
        assert!(version("1").switch(false).unwrap() && version("1").is_current());
        assert!(!version("2").switch(false).unwrap() && version("1").is_current());
        assert!(version("2").switch(true).unwrap() && version("2").is_current());
    }

    #[test]
    fn only_the_newest_two_versions_are_kept() {
        let root = scratch();
        let version = |name| Version::new(root.path("/k"), name).unwrap();
        for name in ["1", "2", "3"] {
            fs::write(version(name).open_partial().unwrap().join("f"), name).unwrap();
            version(name).complete().unwrap();
            version(name).switch(true).unwrap();
        }
        version("3").remove_older("2").unwrap();
        assert_eq!(["1", "2", "3"].map(|name| version(name).path().exists()), [false, true, true]);
        assert!(version("3").is_current());
    }

    #[test]
    fn a_download_finds_only_the_version_in_use_beside_it() {
        let root = scratch();
        let version = |name| Version::new(root.path("/k"), name).unwrap();
        for name in ["1", "2"] {
            version(name).open_partial().unwrap();
            version(name).complete().unwrap();
            version(name).switch(true).unwrap();
        }
        // An upgrade to 3 was cut off, and 4 was applied then.
        fs::write(root.path("/k/3.archive"), "half").unwrap();
        fs::write(root.path("/k/4.archive"), "half").unwrap();
        version("4").open_partial().unwrap();
        version("4").make_room().unwrap();
        let mut left: Vec<_> =
            fs::read_dir(root.path("/k")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, ["2", "4.archive", "4.partial", "current"]);
        version("2").make_room().unwrap();
        assert!(root.exists("/k/4.archive"), "what is in use is only repaired");
    }

    #[test]
    fn a_damaged_directory_is_replaced_whole() {
        let root = scratch();
        let version = Version::new(root.path("/k"), "1").unwrap();
        for text in ["bad", "good"] {
            fs::write(version.open_partial().unwrap().join("f"), text).unwrap();
            version.complete().unwrap();
        }
        assert_eq!(fs::read_to_string(version.path().join("f")).unwrap(), "good");
        assert_eq!(fs::read_dir(root.path("/k")).unwrap().count(), 1);
    }
}
