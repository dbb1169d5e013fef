//! Lists the release files that the machines in `cluster.toml` need.

use crate::api::artifacts::ArtifactKind;
use crate::config::checked::{Config, MachineConfig};
use crate::image::k3s;
use muster_protocol::ids::{Arch, Digest};

/// The files of k3s or Kata for one architecture. They become one artifact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    pub kind: ArtifactKind,
    pub arch: Arch,
    pub version: String,
    pub digests: Digests,
    pub files: Vec<ReleaseFile>,
}

/// Where the digests of a release's files come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Digests {
    /// A file in the format of `sha256sum`.
    Sums(Location),
    /// GitHub's description of a release, as JSON.
    ReleaseData(Location),
    /// It is in `cluster.toml`.
    Given(Digest),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseFile {
    pub location: Location,
    /// Its path in the artifact.
    pub path: String,
    pub mode: u32,
}

/// A file at GitHub or k3s's channel server. A mirror has it under the same path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    host: &'static str,
    path: String,
}

const FILES: &str = "github.com";
const API: &str = "api.github.com";

impl Location {
    pub(super) fn of_k3s_channels() -> Self {
        Self { host: "update.k3s.io", path: "v1-release/channels".into() }
    }

    pub(super) fn of_kata_releases() -> Self {
        Self { host: API, path: "repos/kata-containers/kata-containers/releases".into() }
    }

    pub fn url(&self, mirror: Option<&str>) -> String {
        // `+` stands for itself in a path, but some servers read it as a space.
        let path = self.path.replace('+', "%2B");
        match mirror {
            Some(mirror) => format!("{}/{path}", mirror.trim_end_matches('/')),
            None => format!("https://{}/{path}", self.host),
        }
    }

    /// The path below a directory that has the same layout as a mirror.
    pub fn path(&self) -> &str {
        &self.path
    }

    pub fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    /// Whether GitHub makes this file. Then it is not one of the published files.
    pub fn is_release_data(&self) -> bool {
        self.host == API
    }
}

/// The releases that these machines need. `only` limits them to one architecture.
pub fn releases(config: &Config, only: Option<Arch>) -> Vec<Release> {
    let archs = |wanted: &dyn Fn(&MachineConfig) -> bool| {
        config.archs(wanted).into_iter().filter(move |arch| only.is_none_or(|only| only == *arch))
    };
    let mut releases: Vec<Release> =
        archs(&|_| true).map(|arch| k3s_release(&config.k3s.version, arch)).collect();
    if let Some(kata) = &config.kata {
        releases.extend(archs(&|machine| machine.sandbox).map(|arch| {
            let given = kata.sha256.iter().find(|(of, _)| *of == arch).map(|(_, digest)| *digest);
            kata_release(&kata.version, arch, given)
        }));
    }
    releases
}

fn k3s_release(version: &str, arch: Arch) -> Release {
    let at =
        |name: &str| Location { host: FILES, path: format!("k3s-io/k3s/releases/download/{version}/{name}") };
    let images = format!("k3s-airgap-images-{}.tar.zst", k3s::upstream_arch(arch));
    Release {
        kind: ArtifactKind::K3s,
        arch,
        version: version.into(),
        digests: Digests::Sums(at(&format!("sha256sum-{}.txt", k3s::upstream_arch(arch)))),
        files: vec![
            ReleaseFile { location: at(k3s::program(arch)), path: "k3s".into(), mode: 0o755 },
            ReleaseFile { location: at(&images), path: format!("images/{images}"), mode: 0o644 },
        ],
    }
}

pub(super) fn kata_archive_name(version: &str, arch: Arch) -> String {
    format!("kata-static-{version}-{}.tar.zst", k3s::upstream_arch(arch))
}

fn kata_release(version: &str, arch: Arch, given: Option<Digest>) -> Release {
    let name = kata_archive_name(version, arch);
    let location = |host, path| Location { host, path };
    let data = location(API, format!("repos/kata-containers/kata-containers/releases/tags/{version}"));
    Release {
        kind: ArtifactKind::Kata,
        arch,
        version: version.into(),
        digests: given.map_or(Digests::ReleaseData(data), Digests::Given),
        files: vec![ReleaseFile {
            location: location(
                FILES,
                format!("kata-containers/kata-containers/releases/download/{version}/{name}"),
            ),
            path: "kata.tar.zst".into(),
            mode: 0o644,
        }],
    }
}

/// Every URL that `muster fetch` asks for, each once.
pub fn urls(releases: &[Release], mirror: Option<&str>) -> Vec<String> {
    let mut urls = Vec::new();
    for release in releases {
        let digests = match &release.digests {
            Digests::Sums(location) | Digests::ReleaseData(location) => Some(location),
            Digests::Given(_) => None,
        };
        for location in digests.into_iter().chain(release.files.iter().map(|file| &file.location)) {
            let url = location.url(mirror);
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
    }
    urls
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(machines: &str) -> Config {
        let text = format!(
            r#"
            [cluster]
            name = "home"
            topology = "single"
            [provisioner]
            interface = "eth0"
            [k3s]
            version = "v1.36.3+k3s1"
            [kata]
            version = "4.1.0"
            sha256 = {{ aarch64 = "{}" }}
            {machines}"#,
            "ab".repeat(32)
        );
        crate::config::parse("cluster.toml", &text).unwrap()
    }

    fn machine(number: u8, class: &str) -> String {
        let (role, address) =
            if number == 1 { ("server", "address = \"10.0.0.11/24\"") } else { ("worker", "") };
        format!(
            "[[machine]]\nname = \"m-{number}\"\nclass = \"{class}\"\nrole = \"{role}\"\nmac = [\"52:54:00:00:00:0{number}\"]\n{address}\n"
        )
    }

    #[test]
    fn the_urls_are_those_of_the_releases() {
        let config = config(&(machine(1, "mini-pc") + &machine(2, "dgx-spark")));
        let k3s = "https://github.com/k3s-io/k3s/releases/download/v1.36.3%2Bk3s1";
        let kata = "https://github.com/kata-containers/kata-containers/releases/download/4.1.0";
        let expected = [
            format!("{k3s}/sha256sum-amd64.txt"),
            format!("{k3s}/k3s"),
            format!("{k3s}/k3s-airgap-images-amd64.tar.zst"),
            format!("{k3s}/sha256sum-arm64.txt"),
            format!("{k3s}/k3s-arm64"),
            format!("{k3s}/k3s-airgap-images-arm64.tar.zst"),
            "https://api.github.com/repos/kata-containers/kata-containers/releases/tags/4.1.0".into(),
            format!("{kata}/kata-static-4.1.0-amd64.tar.zst"),
            format!("{kata}/kata-static-4.1.0-arm64.tar.zst"),
        ];
        assert_eq!(urls(&releases(&config, None), None), expected);
        let mirrored = urls(&releases(&config, Some(Arch::X86_64)), Some("https://mirror/x/"));
        assert_eq!(
            mirrored[0],
            "https://mirror/x/k3s-io/k3s/releases/download/v1.36.3%2Bk3s1/sha256sum-amd64.txt"
        );
        assert_eq!(mirrored.len(), 5);
    }

    #[test]
    fn only_architectures_that_a_machine_can_have_are_fetched() {
        let archs = |machines: &str, kind| -> Vec<Arch> {
            let releases = releases(&config(machines), None);
            releases.iter().filter(|release| release.kind == kind).map(|release| release.arch).collect()
        };
        let (x86, arm) = (Arch::X86_64, Arch::Aarch64);
        let with_gpu = machine(1, "mini-pc") + &machine(2, "rtx-host");
        assert_eq!(archs(&with_gpu, ArtifactKind::K3s), [x86]);
        // A generic machine can have either architecture, and runs no sandboxes by default.
        let generic = machine(1, "mini-pc") + &machine(2, "generic");
        assert_eq!(archs(&generic, ArtifactKind::K3s), [x86, arm]);
        assert_eq!(archs(&generic, ArtifactKind::Kata), [x86]);
    }
}
