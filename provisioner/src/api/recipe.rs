//! The `[image]` table of `cluster.toml`: what it asks for, and what an image was built with.

use muster_protocol::ids::Arch;
use muster_protocol::words;
use serde::{Deserialize, Serialize};

/// The default is that of the released images.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recipe {
    /// In the order of the file, which matters to the kernel.
    pub kernel_args: Vec<String>,
    /// Debian packages beside Muster's own, sorted.
    pub packages: Vec<String>,
    pub kernel: Kernel,
    /// The branch of NVIDIA's driver, such as `595`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nvidia: Option<String>,
}

/// The branch that `muster up` writes into `cluster.toml`. The nightly workflow builds the same one.
pub const PROPOSED_NVIDIA_BRANCH: &str = "595";

words!(
    /// The Debian suite that the kernel and its firmware come from.
    Kernel { Stable = "stable", Backports = "backports" }
);

#[allow(clippy::derivable_impls, reason = "`words!` cannot derive it")]
impl Default for Kernel {
    fn default() -> Self {
        Self::Stable
    }
}

impl Recipe {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Only x86-64 images get NVIDIA's driver, because Debian's arm64 kernels cannot run CUDA on a DGX Spark.
    #[must_use]
    pub fn for_arch(&self, arch: Arch) -> Self {
        Self { nvidia: self.nvidia.clone().filter(|_| arch == Arch::X86_64), ..self.clone() }
    }

    /// Whether the released parts cannot give such images.
    pub fn needs_fresh(&self) -> bool {
        !self.packages.is_empty() || self.kernel != Kernel::Stable || self.nvidia.is_some()
    }

    /// The command that builds such images.
    pub fn command(&self) -> &'static str {
        if self.needs_fresh() { "muster image build --fresh" } else { "muster image build" }
    }

    /// How images with this recipe differ from those with `wanted`. `None` if they do not.
    pub fn difference(&self, wanted: &Self) -> Option<String> {
        let mut found = Vec::new();
        if self.kernel != wanted.kernel {
            found.push(format!("the {} kernel instead of {}", self.kernel, wanted.kernel));
        }
        let mut compare = |what: &str, has: &[String], wanted: &[String]| {
            let lacking = wanted.iter().filter(|one| !has.contains(one));
            found.extend(lacking.map(|one| format!("no {what} `{one}`")));
            let extra = has.iter().filter(|one| !wanted.contains(one));
            found.extend(extra.map(|one| format!("the unlisted {what} `{one}`")));
        };
        compare("package", &self.packages, &wanted.packages);
        compare("NVIDIA driver", self.nvidia.as_slice(), wanted.nvidia.as_slice());
        compare("kernel argument", &self.kernel_args, &wanted.kernel_args);
        if found.is_empty() && self.kernel_args != wanted.kernel_args {
            found.push(format!("the kernel arguments `{}`", self.kernel_args.join(" ")));
        }
        (!found.is_empty()).then(|| found.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_difference_is_named() {
        let words = |text: &str| text.split_whitespace().map(String::from).collect();
        let recipe = |args, packages, kernel| Recipe {
            kernel_args: words(args),
            packages: words(packages),
            kernel,
            nvidia: None,
        };
        let wanted = recipe("a b", "htop", Kernel::Backports);
        for (args, packages, kernel, difference) in [
            ("a b", "htop", Kernel::Backports, None),
            ("a b", "", Kernel::Stable, Some("the stable kernel instead of backports, no package `htop`")),
            ("a b", "htop vim", Kernel::Backports, Some("the unlisted package `vim`")),
            (
                "a c",
                "htop",
                Kernel::Backports,
                Some("no kernel argument `b`, the unlisted kernel argument `c`"),
            ),
            ("b a", "htop", Kernel::Backports, Some("the kernel arguments `b a`")),
        ] {
            assert_eq!(recipe(args, packages, kernel).difference(&wanted).as_deref(), difference);
        }
    }
}
