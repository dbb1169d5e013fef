//! Versions of k3s: which one may follow which, and which one a new node gets.

use super::change::upgrade::Outdated;
use super::phases::UpgradePhase;
use super::reasons::{Refusal, Wait};
use super::record::Record;
use crate::config::checked::{Config, MachineConfig};
use muster_protocol::ids::NodeName;
use muster_protocol::manifest::Versions;
use std::collections::BTreeMap;

/// What `cluster.toml` says.
pub fn wanted(config: &Config, machine: &MachineConfig) -> Versions {
    let kata = config.kata_of(machine);
    Versions { k3s: config.k3s.version.clone(), kata: kata.map(|kata| kata.version.clone()) }
}

/// Whether a node needs no upgrade. One that is to run no Kata any more keeps it until its next install.
pub fn runs(has: &Versions, wanted: &Versions) -> bool {
    has.k3s == wanted.k3s && (wanted.kata.is_none() || has.kata == wanted.kata)
}

/// Which nodes have switched to new versions since `versions` was saved, and which ones still need an upgrade. `versions` has
/// the installed machines.
pub fn outdated(
    config: &Config,
    record: &Record,
    versions: &BTreeMap<NodeName, Versions>,
    force: bool,
) -> (Vec<(NodeName, Versions)>, Vec<Outdated>) {
    let (mut switched, mut outdated) = (Vec::new(), Vec::new());
    for machine in &config.machines {
        let Some(has) = versions.get(&machine.name) else { continue };
        if let Some(change) = record.change_of(&machine.name) {
            let to = change.upgrade_from(UpgradePhase::Ready).filter(|to| *to != has);
            switched.extend(to.map(|to| (machine.name.clone(), to.clone())));
            continue;
        }
        // Exactly what its manifest will say: the node reports when it has that.
        let to = wanted(config, machine);
        if !runs(has, &to) && gap(&has.k3s, &to.k3s).is_none() {
            outdated.push(Outdated { node: machine.name.clone(), role: machine.role, to, force });
        }
    }
    (switched, outdated)
}

/// The parts of `v1.36.3-rc1+k3s2`. They compare as the releases follow each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct K3sVersion {
    pub major: u32,
    pub minor: u32,
    patch: u32,
    /// A release comes after its candidates.
    candidate: u32,
    build: u32,
}

impl K3sVersion {
    /// Refuses release candidates, and anything else beside the numbers.
    pub fn parse_final(version: &str) -> Option<Self> {
        Self::parse(version)
            .filter(|it| version == format!("v{}.{}.{}+k3s{}", it.major, it.minor, it.patch, it.build))
    }

    pub fn parse(version: &str) -> Option<Self> {
        let (core, build) = version.strip_prefix('v')?.split_once('+')?;
        let (core, candidate) = core.split_once('-').map_or((core, None), |(core, rest)| (core, Some(rest)));
        let mut parts = core.split('.').map(|part| part.parse().ok());
        let digits = |text: &str| text.trim_start_matches(|c: char| !c.is_ascii_digit()).parse().unwrap_or(0);
        Some(Self {
            major: parts.next()??,
            minor: parts.next()??,
            patch: parts.next()??,
            candidate: candidate.map_or(u32::MAX, digits),
            build: digits(build.strip_prefix("k3s")?),
        })
    }
}

/// k3s goes forward, one minor version at a time.
pub fn may_follow(has: &str, wanted: &str) -> Result<(), Refusal> {
    if has == wanted {
        return Ok(());
    }
    let (Some(old), Some(new)) = (K3sVersion::parse(has), K3sVersion::parse(wanted)) else {
        return Err(Refusal::Incomparable(has.into(), wanted.into()));
    };
    if new < old {
        return Err(Refusal::Downgrade(has.into(), wanted.into()));
    }
    if new.major != old.major || new.minor > old.minor + 1 {
        let between = format!("v{}.{}", old.major, old.minor + 1);
        return Err(Refusal::SkipsMinor(has.into(), wanted.into(), between));
    }
    Ok(())
}

/// Whether this k3s has an etcd before 3.6.11, the oldest that etcd's upgrade guide allows before 3.7.
pub fn has_old_etcd(k3s: &str) -> bool {
    K3sVersion::parse(k3s).is_some_and(|version| (version.major, version.minor, version.patch) < (1, 36, 2))
}

fn minor_version(k3s: &str) -> Option<u32> {
    K3sVersion::parse(k3s).map(|version| version.minor)
}

/// The servers whose etcd may be too old for an upgrade to the declared k3s.
pub fn etcd_warnings(config: &Config, installed: &BTreeMap<NodeName, Versions>) -> Vec<String> {
    let wanted = &config.k3s.version;
    let warning = |server: &MachineConfig| {
        let has = &installed.get(&server.name)?.k3s;
        let (etcd, first) = match (minor_version(has)?, minor_version(wanted)?) {
            // k3s#13496
            (33, 34) => ("3.5.26", "the newest v1.33"),
            (36, 37) if has_old_etcd(has) => ("3.6.11", "v1.36.2 or a later v1.36"),
            _ => return None,
        };
        Some(format!(
            "`{}` has k3s {has}, and an upgrade to {wanted} needs etcd {etcd} or newer (hint: let all servers run {first} first)",
            server.name
        ))
    };
    config.servers().filter_map(warning).collect()
}

/// For v1.37, the warnings are certain. So they are refusals, unless v1.37 is already applied.
pub fn etcd_refusals(old: &Config, new: &Config, installed: &BTreeMap<NodeName, Versions>) -> Vec<String> {
    let is_v1_37 = |config: &Config| minor_version(&config.k3s.version) == Some(37);
    if is_v1_37(new) && !is_v1_37(old) { etcd_warnings(new, installed) } else { Vec::new() }
}

/// Why k3s cannot go from one version to the other in one upgrade. Only a restore leaves a node like that.
pub fn gap(has: &str, wanted: &str) -> Option<Wait> {
    match may_follow(has, wanted) {
        Err(Refusal::Downgrade(has, wanted)) => Some(Wait::K3sAhead(has, wanted)),
        Err(Refusal::SkipsMinor(has, wanted, between)) => Some(Wait::K3sBehind(has, wanted, between)),
        Ok(()) | Err(_) => None,
    }
}

/// What servers get in a restore: the wanted k3s if it can start from the snapshot, or else the one that took it.
pub fn of_restore(wanted: Versions, snapshot_k3s: &str) -> Versions {
    match gap(snapshot_k3s, &wanted.k3s) {
        Some(_) => Versions { k3s: snapshot_k3s.into(), ..wanted },
        None => wanted,
    }
}

/// Whether a node with `has` may keep it while the declared version changes from `before` to an older one than its own.
/// After a restore, `cluster.toml` must lead the nodes that are behind through each minor version.
pub fn may_stay_ahead(has: &str, before: &str, installed: &BTreeMap<NodeName, Versions>) -> bool {
    let is_behind = |has: &str| matches!(gap(has, before), Some(Wait::K3sBehind(..)));
    let is_ahead = matches!(gap(has, before), Some(Wait::K3sAhead(..)));
    is_ahead || !is_behind(has) && installed.values().any(|other| is_behind(&other.k3s))
}

/// What a node that is installed now gets: never a newer k3s than any server has, so that an upgrade reaches it in its turn.
/// `servers` are the other servers.
pub fn of_new_node(wanted: Versions, servers: impl Iterator<Item = Versions>) -> Versions {
    let oldest = servers.map(|versions| versions.k3s).min_by_key(|k3s| K3sVersion::parse(k3s));
    Versions { k3s: oldest.unwrap_or(wanted.k3s), kata: wanted.kata }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k3s_goes_forward_one_minor_version_at_a_time() {
        const HAS: &str = "v1.36.3+k3s1";
        for good in [HAS, "v1.36.3+k3s2", "v1.36.10+k3s1", "v1.37.0-rc1+k3s1", "v1.37.2+k3s1"] {
            assert_eq!(may_follow(HAS, good), Ok(()), "{good}");
        }
        for back in ["v1.36.2+k3s9", "v1.35.9+k3s1", "v1.36.3-rc2+k3s1"] {
            assert_eq!(may_follow(HAS, back), Err(Refusal::Downgrade(HAS.into(), back.into())));
        }
        for skips in ["v1.38.0+k3s1", "v2.0.0+k3s1"] {
            let why = may_follow(HAS, skips).unwrap_err();
            assert_eq!(why, Refusal::SkipsMinor(HAS.into(), skips.into(), "v1.37".into()));
        }
        assert!(may_follow("v1.36.3-rc9+k3s1", HAS).is_ok(), "a release follows its candidates");
    }

    #[test]
    fn a_new_node_is_never_newer_than_a_server() {
        let versions = |k3s: &str| Versions { k3s: k3s.into(), kata: Some("4.2.0".into()) };
        let (old, new) = (versions("v1.36.10+k3s1"), versions("v1.37.0+k3s1"));
        let of = |servers: &[&Versions]| of_new_node(new.clone(), servers.iter().map(|&has| has.clone()));
        assert_eq!(of(&[]), new, "the first one of all");
        assert_eq!(of(&[&new, &old]), old);
        assert_eq!(of(&[&new, &new]), new);
    }

    /// It has the server `one` and the worker `two`.
    fn config_with(k3s: &str) -> Config {
        let text = include_str!("../../tests/fixtures/config/sound.toml");
        crate::config::parse("t", &text.replace("v1.36.3", k3s)).unwrap()
    }

    fn installed_with(node: &str, k3s: &str) -> BTreeMap<NodeName, Versions> {
        BTreeMap::from([(node.parse().unwrap(), Versions { k3s: format!("{k3s}+k3s1"), kata: None })])
    }

    #[test]
    fn a_server_needs_a_recent_etcd_before_v1_37() {
        for (node, has, applied, new, is_refused) in [
            ("one", "v1.36.1", "v1.36.1", "v1.37.0", true),
            ("one", "v1.36.1", "v1.36.6", "v1.37.0", true),
            ("one", "v1.36.2", "v1.36.2", "v1.37.0", false),
            ("one", "v1.36.0", "v1.36.0", "v1.36.1", false),
            ("one", "v1.36.1", "v1.37.0", "v1.37.0", false),
            ("one", "v1.33.4", "v1.33.4", "v1.34.3", false),
            ("two", "v1.36.1", "v1.36.1", "v1.37.0", false),
        ] {
            let installed = installed_with(node, has);
            let found = crate::cluster::edits::refusals(&config_with(applied), &config_with(new), &installed);
            assert_eq!(found.len(), usize::from(is_refused), "{node} {has} {applied} {new}: {found:?}");
        }
    }

    #[test]
    fn an_upgrade_names_the_etcd_that_it_needs() {
        let warned =
            |has: &str, new: &str| etcd_warnings(&config_with(new), &installed_with("one", has)).concat();
        assert!(warned("v1.33.4", "v1.34.3").contains("etcd 3.5.26"));
        assert!(warned("v1.36.1", "v1.37.0").contains("etcd 3.6.11"));
        assert_eq!(warned("v1.34.1", "v1.34.3"), "");
    }
}
