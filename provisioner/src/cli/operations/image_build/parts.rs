//! Finds the directory that `make dist` makes. It has the parts of a cluster's images, and the agent for
//! machines that keep their own system. The Debian package has the same parts.

use muster_protocol::ids::Arch;
use std::path::{Path, PathBuf};

/// The parts of one architecture.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Parts {
    pub(super) netboot: PathBuf,
    pub(super) agent: PathBuf,
    pub(super) node_image: PathBuf,
}

impl Parts {
    fn below(folder: &Path, arch: Arch) -> Self {
        Self {
            netboot: folder.join(format!("netboot-{arch}")),
            agent: folder.join(format!("muster-agent-{arch}")),
            node_image: node_image(&folder.join(format!("node-{arch}"))),
        }
    }

    fn are_there(&self) -> bool {
        self.netboot.join("manifest.json").is_file() && self.agent.is_file() && self.node_image.is_file()
    }
}

/// The first version of `make dist` made ext4 images.
fn node_image(folder: &Path) -> PathBuf {
    let (now, first) = (folder.join("root.erofs.zst"), folder.join("root.ext4.zst"));
    if !now.is_file() && first.is_file() { first } else { now }
}

/// Looks in the directory that was named, or beside this program and where packages install it.
pub(super) fn find(named: Option<&Path>, arch: Arch) -> anyhow::Result<Parts> {
    let folders = folders(named);
    let parts = |folder: &PathBuf| {
        let parts = Parts::below(folder, arch);
        // Parts that another host has built come without an agent.
        let installed = agent(None, arch).ok().filter(|_| named.is_some() && !parts.agent.is_file());
        Parts { agent: installed.unwrap_or(parts.agent), ..parts }
    };
    let found = folders.iter().map(parts).find(Parts::are_there);
    found.ok_or_else(|| missing(&format!("the parts of the images for {arch} are"), &folders))
}

pub(crate) fn are_installed(arch: Arch) -> bool {
    find(None, arch).is_ok()
}

/// Finds only the agent.
pub(crate) fn agent(named: Option<&Path>, arch: Arch) -> anyhow::Result<PathBuf> {
    let folders = folders(named);
    let found = folders.iter().map(|folder| Parts::below(folder, arch).agent).find(|agent| agent.is_file());
    found.ok_or_else(|| missing(&format!("muster-agent-{arch} is"), &folders))
}

fn missing(what: &str, folders: &[PathBuf]) -> anyhow::Error {
    anyhow::anyhow!(
        "{what} not in {}\nhint: install the Debian packages `muster` and, for arm64's images, `muster-images-arm64`; or let `make install` finish, which builds the arm64 agent last; or name the directory that `make dist` made: `muster image build --parts DIR`, and the same option for `muster adopt`",
        list(folders)
    )
}

pub(super) fn list(folders: &[PathBuf]) -> String {
    let folders: Vec<String> = folders.iter().map(|folder| format!("`{}`", folder.display())).collect();
    folders.join(" or ")
}

pub(super) fn folders(named: Option<&Path>) -> Vec<PathBuf> {
    match named {
        Some(folder) => vec![folder.to_path_buf()],
        None => places(std::env::current_exe().ok().as_deref()),
    }
}

/// `program` must be a path without links, because `/usr/local/bin/muster` may be a link into the directory.
fn places(program: Option<&Path>) -> Vec<PathBuf> {
    let beside = program.and_then(Path::parent);
    let usual = ["/usr/local/lib/muster", "/usr/lib/muster"].map(Path::new);
    let others = usual.into_iter().filter(|folder| Some(*folder) != beside);
    beside.into_iter().chain(others).map(Path::to_path_buf).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_looked_for_beside_the_program_first() {
        let places = |program: &str| places(Some(Path::new(program)));
        assert_eq!(places("/mnt/dist/muster-x86_64")[0], Path::new("/mnt/dist"));
        assert_eq!(places("/mnt/dist/muster-x86_64").len(), 3);
        // An older `make install` does not hide the package's images.
        let package = ["/usr/lib/muster", "/usr/local/lib/muster"].map(PathBuf::from);
        assert_eq!(places("/usr/lib/muster/muster-x86_64"), package);
    }

    #[test]
    fn a_folder_without_all_parts_is_refused_with_the_way_to_make_one() {
        let folder = tempfile::tempdir().unwrap();
        let parts = Parts::below(folder.path(), Arch::Aarch64);
        std::fs::write(&parts.agent, "").unwrap();
        let refused = find(Some(folder.path()), Arch::Aarch64).unwrap_err().to_string();
        assert!(refused.contains("make dist") && refused.contains("aarch64"), "{refused}");
        for file in [parts.netboot.join("manifest.json"), parts.node_image.clone()] {
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, "").unwrap();
        }
        assert_eq!(find(Some(folder.path()), Arch::Aarch64).unwrap(), parts);
        assert!(find(Some(folder.path()), Arch::X86_64).is_err());
        let first = parts.node_image.with_file_name("root.ext4.zst");
        std::fs::rename(&parts.node_image, &first).unwrap();
        assert_eq!(find(Some(folder.path()), Arch::Aarch64).unwrap().node_image, first);
    }
}
