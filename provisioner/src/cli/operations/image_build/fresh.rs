//! Builds the parts of the images from Debian's current packages, with the recipes' script.

use super::parts::{self, Parts};
use crate::api::recipe::Recipe;
use anyhow::{Context, bail, ensure};
use muster_protocol::ids::Arch;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const SCRIPT: &str = "recipes/scripts/fresh-images.sh";

/// A build that can run on this host.
#[derive(Debug)]
pub(super) struct Fresh {
    script: PathBuf,
    arguments: Vec<String>,
    agent: PathBuf,
}

impl Fresh {
    /// Takes no time. If this host cannot build, the error says how to build on another one.
    pub(super) fn check(named: Option<&Path>, arch: Arch, recipe: &Recipe) -> anyhow::Result<Self> {
        let agent = parts::agent(named, arch)?;
        let recipe = recipe.for_arch(arch);
        let mut arguments = Vec::from_iter(
            recipe.drivers().flat_map(|(image, branch)| [format!("--{image}"), branch.into()]),
        );
        arguments.extend([arch.to_string(), recipe.kernel.to_string()]);
        arguments.extend_from_slice(&recipe.packages);
        let folders = parts::folders(named);
        let why = match folders.iter().map(|folder| folder.join(SCRIPT)).find(|script| script.is_file()) {
            None => format!("`{SCRIPT}` of the Debian package `muster` is not in {}", parts::list(&folders)),
            Some(script) => match run(&script, &[&["--check".into()], arguments.as_slice()].concat()) {
                Ok(why) if why.is_empty() => return Ok(Self { script, arguments, agent }),
                Ok(why) => why,
                Err(error) => format!("{error:#}"),
            },
        };
        bail!(
            "`muster image build --fresh` cannot build for {arch} here: {why}\n\
             hint: as root on a Debian host for {arch}, run `scripts/fresh-images.sh --to parts {}` in \
             /usr/lib/muster/recipes or in a clone of Muster; copy `parts` here, and run \
             `muster image build --arch {arch} --parts parts`",
            arguments.join(" ")
        )
    }

    /// Only the agent is not built.
    pub(super) fn build(self) -> anyhow::Result<Parts> {
        let made = run(&self.script, &self.arguments)?;
        let (netboot, node) = made.split_once('\n').context("the script did not print two directories")?;
        Ok(Parts {
            netboot: netboot.into(),
            agent: self.agent,
            node_image: Path::new(node).join("root.erofs"),
        })
    }
}

/// Returns what the script prints.
fn run(script: &Path, arguments: &[String]) -> anyhow::Result<String> {
    let done = Command::new("bash").arg(script).args(arguments).stderr(Stdio::inherit()).output();
    let done = done.context("cannot run `bash`")?;
    ensure!(done.status.success(), "`{}` failed; see the messages above", script.display());
    Ok(String::from_utf8(done.stdout)?.trim_end().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::recipe::Kernel;

    #[test]
    fn the_script_gets_the_recipe_and_a_host_that_cannot_build_is_told_where_to() {
        let folder = tempfile::tempdir().unwrap();
        let recipe = Recipe { packages: vec!["htop".into()], kernel: Kernel::Backports, ..Recipe::default() };
        let check = || Fresh::check(Some(folder.path()), Arch::X86_64, &recipe);
        let (agent, script) = (folder.path().join("muster-agent-x86_64"), folder.path().join(SCRIPT));
        std::fs::write(&agent, "").unwrap();
        let assert_refused = |why: &str| {
            let refused = check().unwrap_err().to_string();
            assert!(
                refused.contains(why) && refused.contains("--to parts x86_64 backports htop`"),
                "{refused}"
            );
        };
        assert_refused("of the Debian package `muster` is not in");
        std::fs::create_dir_all(script.parent().unwrap()).unwrap();
        std::fs::write(&script, "echo it needs root").unwrap();
        assert_refused("here: it needs root");

        std::fs::write(&script, "[ $1 = --check ] || { echo /$1-$2; echo /$3; }").unwrap();
        let (netboot, node_image) = ("/x86_64-backports".into(), "/htop/root.erofs".into());
        assert_eq!(check().unwrap().build().unwrap(), Parts { netboot, agent, node_image });
        std::fs::write(&script, "[ $1 = --check ]").unwrap();
        assert!(check().unwrap().build().is_err());
    }

    #[test]
    fn an_arm64_host_says_first_that_it_cannot_compile_the_nvidia_driver() {
        let folder = tempfile::tempdir().unwrap();
        let script = folder.path().join(SCRIPT);
        let real = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/fresh-images.sh");
        std::fs::create_dir_all(script.parent().unwrap()).unwrap();
        let on_arm64 = format!(
            "uname() {{ [ $1 = -m ] && echo aarch64 || echo Linux; }}; export -f uname; unset SUDO_UID; bash '{real}' \"$@\""
        );
        std::fs::write(script, on_arm64).unwrap();
        std::fs::write(folder.path().join("muster-agent-x86_64"), "").unwrap();
        let recipe = Recipe { nvidia: Some("595".into()), ..Recipe::default() };
        let refused = Fresh::check(Some(folder.path()), Arch::X86_64, &recipe).unwrap_err().to_string();
        assert!(refused.contains("compiled on an x86-64 host"), "{refused}");
        assert!(refused.contains("--to parts --nvidia 595 x86_64 stable`"), "{refused}");
    }

    #[test]
    fn a_host_with_large_pages_builds_only_for_its_own_architecture() {
        let cache = tempfile::tempdir().unwrap();
        for arch in ["x86_64", "aarch64"] {
            let output = Command::new("bash")
                .args(["-c", r#"getconf() { echo 16384; }; export -f getconf; bash "$0" --check "$1""#])
                .args([concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/fresh-images.sh"), arch])
                .env("MUSTER_CACHE", cache.path())
                .env_remove("SUDO_UID")
                .env_remove("MUSTER_BUILDER_HOME")
                .output()
                .unwrap();
            let obstacle = String::from_utf8_lossy(&output.stdout);
            assert_eq!(obstacle.contains("kernel8.img"), arch != std::env::consts::ARCH, "{output:?}");
        }
    }
}
