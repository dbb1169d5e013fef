//! The `[image]` table of `cluster.toml`: what it asks for, and what an image was built with.

use muster_protocol::class::Class;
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
    /// The branch of NVIDIA's driver for the DGX Spark. The arm64 images then have Ubuntu's kernel.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spark: Option<String>,
}

words!(
    /// An image with NVIDIA's driver. The word is its key in `[image]`, and its option of `fresh-images.sh`.
    GpuImage { RtxHost = "nvidia", Spark = "spark" }
);

impl GpuImage {
    /// The one that machines of this class need.
    pub fn of(class: Class) -> Option<Self> {
        match class {
            Class::RtxHost => Some(Self::RtxHost),
            Class::DgxSpark => Some(Self::Spark),
            Class::MiniPc | Class::Generic => None,
        }
    }

    pub fn arch(self) -> Arch {
        match self {
            Self::RtxHost => Arch::X86_64,
            Self::Spark => Arch::Aarch64,
        }
    }

    /// The branch that `muster up` writes into `cluster.toml`. The nightly workflow builds the same one.
    pub fn proposed_branch(self) -> &'static str {
        match self {
            Self::RtxHost => "595",
            Self::Spark => "580",
        }
    }

    /// The warning for a machine that is installed without it.
    pub fn describe_lack(self, machine: &str) -> String {
        format!(
            "Muster's OS has no NVIDIA driver for the GPU of {machine} (hint: with the experimental {self} = \"{}\" in \
             [image], muster image build --fresh adds it; or adopt the machine)",
            self.proposed_branch()
        )
    }
}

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

    /// Each driver is for one architecture. That of the DGX Spark comes with its own kernel.
    #[must_use]
    pub fn for_arch(&self, arch: Arch) -> Self {
        match arch {
            Arch::X86_64 => Self { spark: None, ..self.clone() },
            Arch::Aarch64 if self.spark.is_some() => {
                Self { nvidia: None, kernel: Kernel::default(), ..self.clone() }
            }
            Arch::Aarch64 => Self { nvidia: None, ..self.clone() },
        }
    }

    pub fn branch(&self, image: GpuImage) -> Option<&str> {
        match image {
            GpuImage::RtxHost => self.nvidia.as_deref(),
            GpuImage::Spark => self.spark.as_deref(),
        }
    }

    #[must_use]
    pub fn with_branch(&self, image: GpuImage, branch: &str) -> Self {
        match image {
            GpuImage::RtxHost => Self { nvidia: Some(branch.into()), ..self.clone() },
            GpuImage::Spark => Self { spark: Some(branch.into()), ..self.clone() },
        }
    }

    /// Its drivers with their branches.
    pub fn drivers(&self) -> impl Iterator<Item = (GpuImage, &str)> {
        GpuImage::ALL.iter().filter_map(|image| Some((*image, self.branch(*image)?)))
    }

    /// Whether the released parts cannot give such images.
    pub fn needs_fresh(&self) -> bool {
        !self.packages.is_empty() || self.kernel != Kernel::Stable || self.drivers().next().is_some()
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
        compare("DGX Spark kernel and driver", self.spark.as_slice(), wanted.spark.as_slice());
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
    fn the_spark_key_changes_only_arm64_and_replaces_its_kernel() {
        let backports = Recipe { kernel: Kernel::Backports, ..Recipe::default() };
        let wanted = backports.with_branch(GpuImage::Spark, "580");
        assert_eq!(wanted.for_arch(Arch::X86_64), backports);
        let arm64 = wanted.for_arch(Arch::Aarch64);
        assert_eq!(Recipe::default().difference(&arm64).unwrap(), "no DGX Spark kernel and driver `580`");
        assert!(arm64.needs_fresh());
    }

    #[test]
    fn every_difference_is_named() {
        let words = |text: &str| text.split_whitespace().map(String::from).collect();
        let recipe = |args, packages, kernel| Recipe {
            kernel_args: words(args),
            packages: words(packages),
            kernel,
            ..Recipe::default()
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
