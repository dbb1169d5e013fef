//! Decides what `muster upgrade` does, from what runs and what is available or unknown. Pure.

#[cfg(test)]
mod tests;

use crate::cli::operations::image_build::package_list::PackageUpdate;
use crate::cluster::versions::{K3sVersion, has_old_etcd};
use crate::fetch::available::KataRelease;
use muster_protocol::ids::Arch;
use muster_protocol::manifest::Kata;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// `Err` says why it is unknown.
pub(super) type Known<T> = Result<T, String>;

#[derive(Debug, Default)]
pub(super) struct Running {
    pub(super) k3s: Deployed,
    pub(super) kata: Option<Deployed>,
    pub(super) kata_archs: BTreeSet<Arch>,
    pub(super) os: BTreeMap<Arch, Deployed>,
    /// The OS images that have failed a trial, or that a node has left behind.
    pub(super) bad_images: Vec<String>,
    /// An earlier run was interrupted after it had edited the file.
    pub(super) is_resumed: bool,
    /// That run has already taken a minor version of k3s.
    pub(super) resumes_minor: bool,
}

#[derive(Debug, Default)]
pub(super) struct Deployed {
    /// The version in `cluster.toml`, or that of the newest OS image.
    pub(super) declared: String,
    pub(super) versions: BTreeSet<String>,
    /// Whether a node has yet to get the declared one.
    pub(super) is_behind: bool,
    /// The nodes that have not said what they run.
    pub(super) unheard: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Available {
    pub(super) k3s: Known<Vec<String>>,
    pub(super) kata: Known<Vec<KataRelease>>,
    pub(super) os: BTreeMap<Arch, AvailableOs>,
}

#[derive(Debug)]
pub(super) struct AvailableOs {
    /// Compared with the newest image. `None` if that has no list of its packages.
    pub(super) updates: Known<Option<Vec<PackageUpdate>>>,
    pub(super) build_obstacle: Option<String>,
    pub(super) has_gpu_driver: bool,
}

/// This is also the JSON of `--check`.
#[derive(Debug, Serialize)]
pub(super) struct Proposal {
    pub(super) k3s: Component,
    pub(super) kata: Option<Component>,
    pub(super) os: BTreeMap<Arch, Component>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Component {
    pub(super) state: UpdateState,
    pub(super) running: BTreeSet<String>,
    pub(super) patch: Option<String>,
    pub(super) minor: Option<String>,
    pub(super) packages: Vec<PackageUpdate>,
    pub(super) action: Option<UpdateAction>,
    pub(super) notes: Vec<String>,
    /// Whether it is up to date after the action.
    #[serde(skip)]
    ends_current: bool,
}

/// A minor version counts only if it is asked for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum UpdateState {
    UpToDate,
    Available,
    #[default]
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub(super) enum UpdateAction {
    RollOut {
        version: String,
    },
    /// Build an OS image, and roll it out.
    Build,
}

pub(super) fn propose_updates(running: &Running, available: &Available, takes_minor: bool) -> Proposal {
    let propose_os_of = |(arch, found): (&Arch, _)| {
        Some((*arch, propose_os(running.os.get(arch)?, found, &running.bad_images)))
    };
    Proposal {
        k3s: propose_k3s(running, &available.k3s, takes_minor),
        kata: running
            .kata
            .as_ref()
            .map(|kata| propose_kata(kata, &running.kata_archs, &available.kata, takes_minor)),
        os: available.os.iter().filter_map(propose_os_of).collect(),
    }
}

fn propose_k3s(running: &Running, releases: &Known<Vec<String>>, takes_minor: bool) -> Component {
    let deployed = &running.k3s;
    let (releases, own) = match (releases, K3sVersion::parse(&deployed.declared)) {
        (Ok(releases), Some(own)) => (releases, own),
        (Err(why), _) => return Component::unknown(deployed, why),
        (_, None) => return Component::unknown(deployed, "its version cannot be compared"),
    };
    let newest_of = |minor| {
        let finals = releases.iter().filter_map(|name| Some((K3sVersion::parse_final(name)?, name)));
        finals.filter(|(it, _)| (it.major, it.minor) == (own.major, minor)).max()
    };
    let Some((newest, name)) = newest_of(own.minor) else {
        return Component::unknown(
            deployed,
            &format!("no release of v{}.{} is listed", own.major, own.minor),
        );
    };
    let patch = (newest > own).then(|| name.clone());
    let minor = newest_of(own.minor + 1).map(|(_, name)| name.clone());
    // The next minor version of k3s brings a new one of etcd in these two cases.
    let needs_patch =
        (own.minor == 33 && patch.is_some()) || (own.minor == 36 && has_old_etcd(&deployed.declared));
    // Otherwise, repeating an interrupted command would go one version further.
    let is_unfinished = running.is_resumed || deployed.is_behind;
    let is_held = takes_minor && minor.is_some() && (needs_patch || is_unfinished);
    let mut k3s = Component::of_releases(deployed, patch, minor, takes_minor && !is_held);
    if is_held {
        let first = if needs_patch { "etcd needs the patch release" } else { "the last upgrade must finish" };
        k3s.notes
            .push(format!("{first} before the next minor version (hint: then run muster upgrade --minor)"));
        k3s.ends_current &= running.resumes_minor;
    }
    k3s
}

fn propose_kata(
    deployed: &Deployed,
    archs: &BTreeSet<Arch>,
    releases: &Known<Vec<KataRelease>>,
    takes_minor: bool,
) -> Component {
    let (releases, own) = match (releases, parse_kata_version(&deployed.declared)) {
        (Ok(releases), Some(own)) => (releases, own),
        (Err(why), _) => return Component::unknown(deployed, why),
        (_, None) => return Component::unknown(deployed, "its version cannot be compared"),
    };
    let sorted: BTreeMap<_, _> =
        releases.iter().filter_map(|it| Some((parse_kata_version(&it.version)?, it))).collect();
    if sorted.is_empty() {
        return Component::unknown(deployed, "no release is listed");
    }
    let mut patch = None;
    let mut minor = None;
    let mut note = None;
    for ([major, series, _], KataRelease { version, archives }) in
        sorted.into_iter().filter(|(it, _)| *it > own)
    {
        if !Kata::KNOWN_LAYOUTS.contains(&[major, series]) {
            note = Some(format!(
                "{version} exists, but this Muster does not know its layout (hint: upgrade Muster)"
            ));
        } else if let Some(arch) = archs.iter().find(|arch| !archives.contains_key(arch)) {
            note = Some(format!("{version} exists, but has no archive with a digest for {arch}"));
        } else if own.starts_with(&[major, series]) {
            patch = Some(version.clone());
        } else {
            minor = Some(version.clone());
        }
    }
    let mut kata = Component::of_releases(deployed, patch, minor, takes_minor);
    kata.notes.extend(note);
    kata
}

fn parse_kata_version(version: &str) -> Option<[u32; 3]> {
    version.split('.').map(|part| part.parse().ok()).collect::<Option<Vec<u32>>>()?.try_into().ok()
}

fn propose_os(deployed: &Deployed, found: &AvailableOs, bad_images: &[String]) -> Component {
    let mut os = match &found.updates {
        Ok(Some(packages)) => {
            Component { packages: packages.clone(), ..Component::known(deployed, !packages.is_empty()) }
        }
        Ok(None) => {
            Component::unknown(deployed, "the image has no list of its packages; a new build has one")
        }
        Err(why) => Component::unknown(deployed, why),
    };
    if found.has_gpu_driver {
        os.notes
            .push("packages from NVIDIA and Ubuntu are not compared; each build takes their newest".into());
    }
    if !os.packages.is_empty() || found.updates == Ok(None) {
        let Some(why) = &found.build_obstacle else {
            return Component {
                action: Some(UpdateAction::Build),
                ends_current: deployed.unheard.is_empty(),
                ..os
            };
        };
        os.notes.push(why.clone());
        os.ends_current = false;
    }
    if deployed.is_behind && bad_images.contains(&deployed.declared) {
        os.notes.push(format!(
            "{} was rolled back (hint: muster apply --system tries it again)",
            deployed.declared
        ));
        return Component { action: None, ends_current: false, ..os };
    }
    os
}

impl Component {
    fn known(deployed: &Deployed, has_update: bool) -> Self {
        let state = match (deployed.unheard.is_empty(), has_update || deployed.is_behind) {
            (false, _) => UpdateState::Unknown,
            (true, true) => UpdateState::Available,
            (true, false) => UpdateState::UpToDate,
        };
        Self {
            state,
            running: deployed.versions.clone(),
            action: deployed.is_behind.then(|| UpdateAction::RollOut { version: deployed.declared.clone() }),
            notes: deployed
                .unheard
                .iter()
                .map(|node| format!("{node} has not reported its version"))
                .collect(),
            ends_current: state != UpdateState::Unknown,
            ..Self::default()
        }
    }

    /// A rollout that has begun is finished all the same.
    fn unknown(deployed: &Deployed, why: &str) -> Self {
        let mut component =
            Self { state: UpdateState::Unknown, ends_current: false, ..Self::known(deployed, false) };
        component.notes.push(why.into());
        component
    }

    fn of_releases(
        deployed: &Deployed,
        patch: Option<String>,
        minor: Option<String>,
        takes_minor: bool,
    ) -> Self {
        let target = minor.clone().filter(|_| takes_minor).or(patch.clone());
        let known = Self::known(deployed, target.is_some());
        let action = target.map(|version| UpdateAction::RollOut { version }).or(known.action.clone());
        Self { patch, minor, action, ..known }
    }

    pub(super) fn target(&self) -> Option<&str> {
        match self.action.as_ref()? {
            UpdateAction::RollOut { version } => Some(version),
            UpdateAction::Build => None,
        }
    }
}

impl Proposal {
    /// Each with its name.
    pub(super) fn components(&self) -> impl Iterator<Item = (String, &Component)> {
        let kata = self.kata.iter().map(|kata| ("Kata".into(), kata));
        let os = self.os.iter().map(|(arch, os)| (format!("OS {arch}"), os));
        [("k3s".into(), &self.k3s)].into_iter().chain(kata).chain(os)
    }

    pub(super) fn changes_releases(&self) -> bool {
        self.kata.iter().chain([&self.k3s]).any(|it| it.action.is_some())
    }

    pub(super) fn changes_os(&self) -> bool {
        self.os.values().any(|os| os.action.is_some())
    }

    pub(super) fn has_work(&self) -> bool {
        self.changes_releases() || self.changes_os()
    }

    pub(super) fn list_left_out(&self) -> Vec<String> {
        self.components().filter(|(_, it)| !it.ends_current).map(|(name, _)| name).collect()
    }
}
