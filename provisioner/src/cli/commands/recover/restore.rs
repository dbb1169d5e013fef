//! `muster restore`: makes a new provisioner from the backup that every node keeps.

use crate::api::artifacts::{ArtifactKind, ArtifactRow};
use crate::api::spelling::counted;
use crate::api::teardown::TEARDOWN_HINT;
use crate::cli::clients::{credential, lan, new_runtime};
use crate::cli::clock::now_unix_ms;
use crate::cli::operations::backup_file::write_backup;
use crate::cli::operations::snapshots;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config;
use crate::config::checked::Config;
use crate::recovery::backup::{Content, find, higher, restore};
use crate::store::keys::read_offline_key;
use crate::store::operators::list_operators;
use crate::store::resync::Resync;
use crate::store::rows::{MACHINES, MachineRow};
use crate::store::state_dir::StateDir;
use crate::store::teardown::TeardownRow;
use crate::store::{Read, Store};
use anyhow::Context;
use clap::Args;
use muster_protocol::backup::OpenedBackup;
use muster_protocol::ids::Number;
use muster_protocol::keys::SecretKey;
use muster_protocol::roster::Operator;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

/// So many unusable backups are listed.
const SHOWN: usize = 8;

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The recovery key that `muster init` generated
    #[arg(long, value_name = "FILE")]
    recovery_key: PathBuf,
    /// Restore from this `muster backup` file instead of from the nodes
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Also query the node at this address; for networks that drop broadcasts
    #[arg(long, value_name = "ADDRESS", conflicts_with = "from")]
    node: Vec<Ipv4Addr>,
}

pub(crate) fn run(common: &Common, args: &RestoreArgs) -> Result<(), Failure> {
    let state = StateDir::new(&common.state);
    let recovery = read_offline_key(&args.recovery_key)?;
    // The last run may have been killed just before its end.
    if restore::is_done(&state, &recovery.public()) {
        print::note(&format!(
            "the provisioner in `{}` was restored already; nothing was changed
next: `muster fetch` and `muster image build --fresh`, then `muster serve`
hint: if it is broken, move that directory away and run this again",
            state.path().display()
        ));
        return Ok(());
    }
    restore::is_free(&state)?;
    let (backup, seen) = match &args.from {
        Some(file) => (read(file, &recovery)?, Vec::new()),
        None => ask(&args.node, &recovery)?,
    };
    let content = Content::read(&backup.content).context("the backup cannot be read")?;
    let (trust, now) = (&backup.trust, now_unix_ms());
    let name = print::clean(&trust.cluster_name);
    print::note(&format!("cluster `{name}`, backup of {} (UTC)", print::date(content.made_unix_ms)));

    let config = config::parse("cluster.toml", &content.config).ok();
    let port = config.as_ref().map_or(muster_protocol::beacon::PORT, |config| config.provisioner.api_port);
    let (folder, key) = credential::for_restored(trust, &format!("127.0.0.1:{port}"))?;
    let written =
        write_config(common.config.as_deref().unwrap_or(Path::new(config::SYSTEM_FILE)), &content.config)?;
    let operator = Operator { name: credential::person(), key: key.public() };
    // If the clock says that the backup is from the future, the clock is wrong.
    let age = (now.max(content.made_unix_ms) / 1000).saturating_sub(trust.build_epoch);
    let generations: Vec<u32> = seen.iter().map(|number| number.generation).collect();
    let generation = higher(backup.number.generation, &generations, age);
    let images = restore::restore(&state, &backup, &content, &operator, generation, now)?;
    let (machines, operators, teardown, resync) = {
        let store = Store::open(&state.store())?;
        let view = store.view()?;
        (view.all(MACHINES, "")?, list_operators(&view)?, TeardownRow::read(&view)?, Resync::read(&view)?)
    };
    let is_server =
        |name: &str| config.iter().flat_map(Config::servers).any(|server| server.name.as_str() == name);
    let servers: Vec<_> =
        machines.iter().filter(|(name, _)| is_server(name)).filter_map(|(_, row)| row.key()).collect();
    // The node that has it may not last until the provisioner runs.
    let copies = snapshots::local_copies(&state, trust.cluster);
    let snapshot = match args.from {
        Some(_) => None,
        None => snapshots::fetch_newest(&copies, snapshots::find_on_lan(&copies, &args.node, &servers)?),
    };
    if let Some(fetched) = &snapshot {
        copies.save(fetched).context("cannot save the snapshot")?;
    }
    let machines: Vec<MachineRow> = machines.into_iter().map(|(_, row)| row).collect();

    print::out(&format!("{}\n", trust.cluster))?;
    print::note(&format!(
        "the provisioner of `{name}` is restored
  state      {}
  config     {written}
  your key   {} (fingerprint {})

next:
{}  muster serve        (first correct `interface` in cluster.toml, if it has another name here)
  muster status --server ADDRESS        (on each other operator's host, if this host has a new address)
",
        state.path().display(),
        folder.display(),
        key.public().fingerprint(),
        image_commands(&images, &machines, config.as_ref()),
    ));
    print::note(
        "these operators have access, even if they were removed after the backup (muster operator remove NAME):",
    );
    print::notes(&print::operators(&operators, key.public().fingerprint()));
    resync.dropped.iter().for_each(|line| print::note(&format!("warning: {line}")));
    if teardown.is_some() {
        print::note(&format!(
            "warning: the backup has an unfinished teardown, which is suspended\nhint: {TEARDOWN_HINT}"
        ));
    }
    if snapshot.is_some() {
        print::note("only if all servers are lost, too:\n  muster cluster restore --recovery-key FILE");
    }
    if seen.iter().any(|number| number.delegation > backup.number.delegation) {
        print::note(
            "a node says that the online key was replaced after this backup; if `muster status` shows no nodes, stop `muster serve` and run\n  muster key rotate --root-key FILE",
        );
    }
    Ok(())
}

fn read(file: &Path, recovery: &SecretKey) -> anyhow::Result<OpenedBackup> {
    let bytes = std::fs::read(file).with_context(|| format!("cannot read `{}`", file.display()))?;
    let opened = find::open(&bytes, recovery);
    let hint = match opened {
        Err(find::UnusableCopy::Undecodable(_)) => {
            "\nhint: the file may be incomplete, or an etcd snapshot; name a file from `muster backup`, or omit --from to ask the nodes"
        }
        _ => "",
    };
    opened.with_context(|| format!("`{}` cannot be used{hint}", file.display()))
}

/// The newest backup on the LAN, and the highest numbers that the nodes have seen.
fn ask(nodes: &[Ipv4Addr], recovery: &SecretKey) -> Result<(OpenedBackup, Vec<Number>), Failure> {
    let claims = find::ask(&lan::with_broadcasts(nodes)).context("cannot query the nodes")?;
    if claims.is_empty() {
        return Err(Code::NotFound.because("no node on this network has a backup\nhint: --node ADDRESS queries one node; --from FILE reads a `muster backup` file"));
    }
    if claims.len() >= find::MAX_ANSWERS {
        print::note(&format!(
            "more than {} addresses answered, so some are probably forged, and not all are queried\nhint: --node ADDRESS names a node that is always queried",
            find::MAX_ANSWERS
        ));
    }
    let find::Downloads { newest, unusable } = new_runtime()?.block_on(find::newest(&claims, recovery));
    for (from, why) in unusable.iter().take(SHOWN) {
        print::note(&format!("the backup of {from} is not used: {why}"));
    }
    if unusable.len() > SHOWN {
        print::note(&format!("{} cannot be used", counted(unusable.len() - SHOWN, "more backup")));
    }
    let Some((from, backup)) = newest else {
        return Err(Code::Denied.because(
            "none of the nodes' backups can be used\nhint: is this the recovery key of this cluster?",
        ));
    };
    print::note(&format!("{} answered; the newest backup is from {from}", counted(claims.len(), "node")));
    Ok((backup, claims.values().map(|claim| claim.seen).collect()))
}

/// Writes `cluster.toml`, or `cluster.toml.restored` if there is a different one already.
fn write_config(path: &Path, text: &str) -> anyhow::Result<String> {
    let cannot = || format!("cannot write `{}`", path.display());
    let (at, note) = match std::fs::read_to_string(path) {
        Ok(known) if known == text => return Ok(path.display().to_string()),
        Ok(_) => (
            path.with_extension("toml.restored"),
            format!(" (`{}` is a different file and was kept)", path.display()),
        ),
        Err(error) if error.kind() == ErrorKind::NotFound => (path.to_path_buf(), String::new()),
        Err(error) => return Err(error).with_context(cannot),
    };
    at.parent().map_or(Ok(()), std::fs::create_dir_all).with_context(cannot)?;
    write_backup(&at, text.as_bytes()).with_context(cannot)?;
    Ok(format!("{}{note}", at.display()))
}

/// The commands that bring the images back. `images` are those of the old provisioner, and
/// `declared` is `cluster.toml`.
fn image_commands(images: &[ArtifactRow], machines: &[MachineRow], declared: Option<&Config>) -> String {
    let mut commands = vec!["muster fetch".to_owned()];
    let has = machines.iter().filter_map(|machine| machine.versions.as_ref());
    let k3s = has.clone().map(|versions| ("k3s", &versions.k3s));
    let kata = has.filter_map(|versions| Some(("kata", versions.kata.as_ref()?)));
    // During an upgrade, some nodes still need the old versions.
    let is_declared = |what: &str, version: &str| {
        declared.is_some_and(|config| match what {
            "k3s" => config.k3s.version == version,
            _ => config.kata.as_ref().is_some_and(|kata| kata.version == version),
        })
    };
    let older: BTreeSet<_> = k3s.chain(kata).filter(|(what, version)| !is_declared(what, version)).collect();
    commands.extend(older.iter().map(|(what, version)| format!("muster fetch --{what} {version}")));
    commands.push("muster image build --fresh".into());
    // Own images and stand-ins, which `muster fetch` cannot download.
    let own = images.iter().filter(|row| row.any_version || row.stand_in.is_some());
    let own = own.filter_map(|row| {
        let option = match row.kind {
            ArtifactKind::K3s if row.any_version => "--k3s DIR --any-version",
            ArtifactKind::K3s => "--k3s DIR",
            ArtifactKind::Kata => "--kata FILE",
            ArtifactKind::Uki | ArtifactKind::Loader | ArtifactKind::NodeImage => return None,
        };
        let (arch, what, version) = (row.arch, row.kind, &row.version);
        Some(format!("muster image build --arch {arch} {option}        (your own {what} {version})"))
    });
    commands.extend(own.collect::<BTreeSet<_>>());
    commands.iter().map(|command| format!("  {command}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_protocol::ids::Arch;
    use muster_protocol::manifest::Versions;

    const CONFIG: &str = r#"
        [cluster]
        name = "home"
        topology = "single"
        [provisioner]
        interface = "eth0"
        [k3s]
        version = "v1.37.0+k3s1"
        [kata]
        version = "4.1.0"
        [[machine]]
        name = "a"
        class = "mini-pc"
        role = "server"
        mac = ["52:54:00:00:00:01"]
        address = "10.0.0.11/24"
    "#;

    fn machine(k3s: &str) -> MachineRow {
        let versions = Versions { k3s: k3s.into(), kata: Some("4.1.0".into()) };
        MachineRow { versions: Some(versions), ..MachineRow::default() }
    }

    fn k3s(any_version: bool) -> ArtifactRow {
        ArtifactRow {
            any_version,
            ..ArtifactRow::new(ArtifactKind::K3s, Arch::X86_64, "v1.37.0+k3s1", vec![], 0)
        }
    }

    #[test]
    fn only_own_files_need_options() {
        let config = config::parse("cluster.toml", CONFIG).unwrap();
        let told = |images: &[ArtifactRow], machines: &[MachineRow]| {
            let text = image_commands(images, machines, Some(&config));
            text.lines().map(|line| line.trim().to_owned()).collect::<Vec<_>>()
        };
        let new = || machine("v1.37.0+k3s1");
        assert_eq!(told(&[k3s(false)], &[new()]), ["muster fetch", "muster image build --fresh"]);
        let own = told(&[k3s(true)], &[new()]);
        assert!(own[2].starts_with("muster image build --arch x86_64 --k3s DIR --any-version "), "{own:?}");
    }

    #[test]
    fn in_the_middle_of_an_upgrade_the_old_version_is_fetched_too() {
        let config = config::parse("cluster.toml", CONFIG).unwrap();
        let machines = ["v1.37.0+k3s1", "v1.36.3+k3s1", "v1.36.3+k3s1"].map(machine);
        let told = image_commands(&[], &machines, Some(&config));
        assert_eq!(told, "  muster fetch\n  muster fetch --k3s v1.36.3+k3s1\n  muster image build --fresh\n");
    }
}
