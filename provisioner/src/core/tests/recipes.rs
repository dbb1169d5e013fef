//! Tests `[image]` of `cluster.toml` through the whole core: warnings, rollouts and installs.

use super::cluster::Servers;
use super::systems::{KERNEL, running};
use crate::api::artifacts::{ArtifactKind, ArtifactRow};
use crate::api::os_update::{ApplySystem, SystemStep};
use crate::api::recipe::Recipe;
use crate::machines::images::installable;
use crate::machines::recipes::warnings;
use muster_protocol::ids::Arch;
use muster_protocol::system::{SystemId, SystemsSeen};

impl Servers {
    fn apply_image(&mut self, table: &str) -> Vec<String> {
        let text = format!("{}\n[image]\n{table}\n", self.world.core.cx.config.text);
        self.world.apply(&text, false).unwrap().warnings
    }

    fn image_warnings(&self) -> String {
        let cx = &self.world.core.cx;
        warnings(&cx.store.view().unwrap(), &cx.config).unwrap().join("\n")
    }
}

#[test]
fn images_that_lack_something_are_installed_but_not_rolled_out() {
    for (table, lacks, command) in [
        ("kernel_args = ['a=b']", "no kernel argument `a=b`", "muster image build, then"),
        ("packages = ['htop']", "no package `htop`", "muster image build --fresh"),
        ("nvidia = '595'", "no NVIDIA driver `595`", "muster image build --fresh"),
        ("kernel = 'backports'", "the stable kernel instead of backports", "muster image build --fresh"),
    ] {
        let mut servers = Servers::new();
        servers.world.installed(4);
        let applied = servers.apply_image(table).join("\n");
        let refused = servers.apply_system(&ApplySystem::default()).unwrap_err().to_string();
        for said in [applied, refused, servers.image_warnings()] {
            assert!(said.contains(lacks) && said.contains(command), "{said}");
        }
        assert!(installable(&servers.world.view(), Arch::X86_64).unwrap().is_ok());
    }
}

#[test]
fn kernel_arguments_alone_are_an_os_update() {
    let mut servers = Servers::new();
    let worker = servers.world.installed(4);
    let old = servers.build_system("1", KERNEL);
    servers.worker_has(&worker, Some(running(old)));
    let recipe = Recipe { kernel_args: vec!["a=b".into()], ..Recipe::default() };
    let ask = ApplySystem { dry_run: true, recipe: Some(recipe.clone()), ..ApplySystem::default() };
    let refused = servers.apply_system(&ask).unwrap_err().to_string();
    assert!(refused.contains("unapplied changes\nhint: muster apply"), "{refused}");

    servers.apply_image("kernel_args = ['a=b']");
    let row = servers.world.artifact(ArtifactKind::Uki, "1", "boot.efi", b"with arguments");
    let new = SystemId { uki: servers.world.add(&ArtifactRow { recipe, ..row }), ..old };
    let names_worker = |servers: &Servers| servers.image_warnings().split([' ', ',']).any(|word| word == "w");
    assert!(names_worker(&servers), "{}", servers.image_warnings());

    let step = |servers: &mut Servers, systems| {
        servers.worker_has(&worker, Some(systems));
        servers.apply_system(&ask).unwrap().nodes.pop().unwrap().step
    };
    assert_eq!(step(&mut servers, running(old)), SystemStep::Restart);
    let why = "its EFI variables cannot be written".to_owned();
    let keeps = SystemsSeen { keeps_boot_image: Some(why.clone()), ..running(old) };
    assert_eq!(step(&mut servers, keeps), SystemStep::Impossible { why });
    assert_eq!(step(&mut servers, running(new)), SystemStep::Current);
    assert!(!names_worker(&servers), "{}", servers.image_warnings());
}
