//! Decides where the files of a k3s release belong in a node's directory.

use muster_protocol::ids::Arch;

/// The name of an architecture in the names of k3s's files.
pub fn upstream_arch(arch: Arch) -> &'static str {
    match arch {
        Arch::X86_64 => "amd64",
        Arch::Aarch64 => "arm64",
    }
}

pub fn program(arch: Arch) -> &'static str {
    match arch {
        Arch::X86_64 => "k3s",
        Arch::Aarch64 => "k3s-arm64",
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum K3sFile {
    /// The path on the node, below `/var/lib/muster/k3s/VERSION`.
    At(String),
    /// A part of the release that this node does not need.
    Nowhere,
    /// k3s would not use it.
    Unknown,
}

/// `path` is relative to the directory, `program` is the name of this architecture's program in it.
pub fn place(path: &str, program: &str, arch: Arch) -> K3sFile {
    const ARCHIVES: &str = "k3s-airgap-images-";
    const PROGRAMS: &[&str] = &["k3s", "k3s-arm64", "k3s-armhf", "k3s-s390x", "k3s-riscv64"];
    if path == program {
        return K3sFile::At("k3s".into());
    }
    if path.starts_with("images/") {
        return K3sFile::At(path.into());
    }
    if let Some((of, _)) = path.strip_prefix(ARCHIVES).and_then(|rest| rest.split_once(".tar")) {
        return if of == upstream_arch(arch) {
            K3sFile::At(format!("images/{path}"))
        } else {
            K3sFile::Nowhere
        };
    }
    let sums = path.starts_with("sha256sum-") && path.ends_with(".txt");
    if sums || path == "k3s-images.txt" || PROGRAMS.contains(&path) {
        return K3sFile::Nowhere;
    }
    K3sFile::Unknown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_a_release_are_sorted_by_architecture() {
        let at = |path: &str| K3sFile::At(path.into());
        let (x86, arm) = (Arch::X86_64, Arch::Aarch64);
        for (path, for_x86, for_arm) in [
            ("k3s", at("k3s"), K3sFile::Nowhere),
            ("k3s-arm64", K3sFile::Nowhere, at("k3s")),
            (
                "k3s-airgap-images-amd64.tar.zst",
                at("images/k3s-airgap-images-amd64.tar.zst"),
                K3sFile::Nowhere,
            ),
            ("k3s-airgap-images-arm64.tar", K3sFile::Nowhere, at("images/k3s-airgap-images-arm64.tar")),
            ("images/own.tar", at("images/own.tar"), at("images/own.tar")),
            ("sha256sum-amd64.txt", K3sFile::Nowhere, K3sFile::Nowhere),
            ("k3s-images.txt", K3sFile::Nowhere, K3sFile::Nowhere),
            ("own.tar", K3sFile::Unknown, K3sFile::Unknown),
            ("etc/config.yaml", K3sFile::Unknown, K3sFile::Unknown),
        ] {
            assert_eq!(place(path, program(x86), x86), for_x86, "{path}");
            assert_eq!(place(path, program(arm), arm), for_arm, "{path}");
        }
    }
}
