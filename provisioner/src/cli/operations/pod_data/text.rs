//! Writes what pods lose in a change, which claims it orphans, and what is unknown. Pure.

use super::objects::{Pod, Volume};
use super::{NodeFacts, PodFacts};
use crate::cli::terminal::consent::Terms;
use crate::cli::terminal::print;
use muster_protocol::ids::NodeName;
use muster_protocol::pod_data::{DataKind, DataPlace, Fate};
use muster_protocol::status::LocalVolume;
use std::path::Path;

/// What happens to a node's disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// The system disk is erased, and the node returns.
    Erased,
    /// The node leaves the cluster with all its disks.
    Removed,
    /// An adopted machine leaves the cluster, and k3s's directories on it are deleted.
    Returned,
}

/// What an adopted machine deletes when it leaves, besides the kubelet's directory.
const K3S_DATA: &str = "/var/lib/rancher/k3s";
const UNPROVEN: &str = "Muster cannot tell whether this data survives, so back it up first:";
const AFTERWARDS: &str = "A StatefulSet then creates a new claim. Create other claims and manually created volumes again, and \
    delete pods that still wait for the old ones.\n";

impl Loss {
    /// An older agent does not say, and nothing that it reports proves that data is kept.
    pub(super) fn fate_of(self, place: &DataPlace) -> Fate {
        let guess = |is_lost: bool| if is_lost { Fate::Lost } else { Fate::Unknown };
        let is_k3s = place.kind == DataKind::EmptyDir || Path::new(&place.path).starts_with(K3S_DATA);
        match self {
            Self::Erased => place.after_reinstall.unwrap_or(guess(!place.is_on_other_disk)),
            Self::Removed => Fate::Lost,
            Self::Returned => place.after_leaving.unwrap_or(guess(is_k3s)),
        }
    }
}

impl PodFacts {
    /// For a reinstall or a removal. Like all texts here, it is empty or ends with a line break.
    pub(crate) fn describe_loss(&self, loss: Loss) -> String {
        let (lost, kept) = match loss {
            Loss::Erased => (
                "This pod data is lost:",
                "This data is on data disks. It is kept, and its claims stay valid:",
            ),
            Loss::Removed => ("Pods lose access to this data:", ""),
            Loss::Returned => {
                ("This pod data is lost:", "This data stays on the machine, but pods lose access to it:")
            }
        };
        let mut text = String::new();
        for node in &self.nodes {
            for (heading, fate) in [(lost, Fate::Lost), (UNPROVEN, Fate::Unknown), (kept, Fate::Kept)] {
                text += &section(heading, self.rows(node, |place| loss.fate_of(place) == fate));
            }
            let has_volumes = self.volumes(node).any(|volume| volume.is_tied_to(&node.name, false));
            if !has_volumes && node.data.as_ref().is_ok_and(|data| data.places.is_empty() && !data.is_partial)
            {
                text += "It has no local volumes, and no other pod data was found.\n";
            }
            text += &self.gaps(node, false);
            text += &self.orphans(node, loss);
        }
        text + &self.api_gap("more claims may be orphaned than are named here")
    }

    /// No claim is orphaned by a teardown, because Kubernetes goes too.
    pub(crate) fn terms_of_teardown(&self, loss_of: impl Fn(&NodeName) -> Loss) -> Terms {
        let mut terms = Terms::default();
        for node in &self.nodes {
            let loss = loss_of(&node.name);
            for (verb, fate) in [("loses", Fate::Lost), ("may lose", Fate::Unknown), ("keeps", Fate::Kept)] {
                let rows = self.rows(node, |place| loss.fate_of(place) == fate);
                terms.explain(&section(&format!("{} {verb} this pod data:", node.name), rows));
            }
            terms.explain(&self.gaps(node, false));
            let places = node.data.iter().flat_map(|data| &data.places);
            for place in places.filter(|place| place.kind != DataKind::EmptyDir) {
                terms.pin((&node.name, &place.path, loss.fate_of(place)));
            }
        }
        terms
    }

    /// For a restore, which erases no disk: what is lost is on the servers that do not answer.
    pub(crate) fn describe_restore(&self) -> String {
        let mut text = String::new();
        for node in &self.nodes {
            text += &section(
                &format!("{} keeps its volumes. It has this pod data:", node.name),
                self.rows(node, |_| true),
            );
            text += &self.gaps(node, false);
        }
        text + "Pods that are not in the snapshot lose their emptyDir volumes, and newer claims are forgotten.\n\
            The claims of local volumes on a replaced disk are orphaned. When the cluster is back, run for each:\n  \
            kubectl delete pvc -n NAMESPACE CLAIM --wait=false\n  kubectl delete pod -n NAMESPACE POD\n"
    }

    /// The pods that a drain of these nodes evicts, and that have data in `emptyDir` volumes.
    pub(crate) fn evicted(&self) -> Vec<LocalVolume> {
        let of_node = |node| {
            let is_evicted = move |it: &LocalVolume| match &self.objects {
                Ok(_) => self.pods(node).any(|pod| pod.name == it.claim && pod.is_drained),
                Err(_) => true,
            };
            empty_dirs(node).filter(is_evicted)
        };
        self.nodes.iter().flat_map(of_node).collect()
    }

    pub(crate) fn describe_drain(&self) -> String {
        let evicted = self.evicted();
        let heading = "These pods will be evicted and lose the data in their emptyDir volumes:";
        let mut text = section(heading, evicted.iter().map(row));
        text.extend(self.nodes.iter().map(|node| self.gaps(node, true)));
        if !evicted.is_empty() {
            text += &self.api_gap("the list may include pods of DaemonSets, which stay");
        }
        text
    }

    /// For a new `NoExecute` taint on one of the nodes.
    pub(crate) fn describe_taint(&self, name: &NodeName, taint: &str) -> String {
        let Some(node) = self.nodes.iter().find(|node| node.name == *name) else { return String::new() };
        let row = |pod: &Pod| {
            let data = empty_dirs(node).find(|it| it.claim == pod.name);
            vec![
                pod.name.clone(),
                data.map_or_else(String::new, |it| format!("loses {} in emptyDir volumes", row(&it)[1])),
            ]
        };
        let rows = self.pods(node).filter(|pod| !pod.tolerates(taint)).map(row);
        section(&format!("The taint {taint} deletes these pods on {name}:"), rows)
            + &self.gaps(node, true)
            + &self.api_gap(&format!("it is unknown which pods on {name} tolerate {taint}"))
    }

    fn rows(&self, node: &NodeFacts, is_meant: impl Fn(&DataPlace) -> bool) -> Vec<Vec<String>> {
        let row = |place: &DataPlace| {
            let path = &place.path;
            let (owner, what) = match place.kind {
                DataKind::Volume => {
                    let volume = self.volumes(node).find(|it| it.path.as_ref() == Some(path));
                    (volume.map(|it| it.claim.as_ref().unwrap_or(&it.name)), format!("local volume {path}"))
                }
                DataKind::LonghornReplica => {
                    // Its directory is named `<volume>-<suffix>`.
                    let name =
                        path.rsplit('/').next().and_then(|it| it.rsplit_once('-')).unwrap_or_default().0;
                    let volume = self.volumes(node).find(|it| it.name == name);
                    (volume.and_then(|it| it.claim.as_ref()), format!("Longhorn replica {path}"))
                }
                DataKind::EmptyDir => (None, "emptyDir".into()),
                DataKind::Other => {
                    match self
                        .pods(node)
                        .find(|pod| pod.host_paths.iter().any(|it| Path::new(it).starts_with(path)))
                    {
                        Some(pod) => (Some(&pod.name), format!("hostPath {path}")),
                        None => (None, path.clone()),
                    }
                }
            };
            let owner = owner.or(place.owner.as_ref()).map_or("-", String::as_str);
            vec![owner.into(), size(place.bytes, place.is_partial), what]
        };
        places(node).filter(|place| is_meant(place)).map(row).collect()
    }

    /// What the node has not told, with its last report in place of that.
    fn gaps(&self, node: &NodeFacts, only_empty_dirs: bool) -> String {
        let name = &node.name;
        let is_meant = |place: &DataPlace| !only_empty_dirs || place.kind == DataKind::EmptyDir;
        let why = match &node.data {
            Ok(data) if data.is_partial || data.places.iter().any(|it| it.is_partial && is_meant(it)) => {
                return format!("Measuring on {name} was cut short, so it may hold more.\n");
            }
            Ok(_) => return String::new(),
            Err(why) => print::clean(why),
        };
        let text = format!("The pod data on {name} is unknown: {why}.\n");
        let Some(last) = &node.last else { return text };
        let age = print::ago(self.now_unix_ms, last.reported_unix_ms);
        let minutes = last.age_ms.map_or(10, |ms| ms.div_ceil(60_000));
        let heading = format!("It last reported this {age}, measured up to {minutes} min before that:");
        let volumes = last.volumes.iter().filter(|_| !only_empty_dirs).map(row);
        let stays = |it: &LocalVolume| self.pods(node).any(|pod| pod.name == it.claim && !pod.is_drained);
        let empty_dirs = last.empty_dirs.iter().filter(|it| !(only_empty_dirs && stays(it)));
        text + &section(
            &heading,
            volumes.chain(empty_dirs.map(|it| [row(it), vec!["emptyDir".into()]].concat())),
        )
    }

    fn api_gap(&self, effect: &str) -> String {
        let gap =
            |why: &String| format!("Kubernetes cannot be queried, so {effect}: {}.\n", print::clean(why));
        self.objects.as_ref().err().map_or_else(String::new, gap)
    }

    fn orphans(&self, node: &NodeFacts, loss: Loss) -> String {
        let (mut certain, mut possible) = (Vec::new(), Vec::new());
        let is_orphaned = |place: &DataPlace| loss != Loss::Erased || loss.fate_of(place) != Fate::Kept;
        for volume in self.volumes(node) {
            let place = places(node).find(|place| Some(&place.path) == volume.path.as_ref());
            let Some(claim) =
                volume.claim.as_ref().filter(|_| volume.is_tied_to(&node.name, place.is_some()))
            else {
                continue;
            };
            // A node that leaves takes all its volumes with it.
            let fate = if loss == Loss::Erased { place.map(|it| loss.fate_of(it)) } else { Some(Fate::Lost) };
            match fate {
                None | Some(Fate::Unknown) => possible.push((claim, Some(volume))),
                Some(Fate::Lost) => certain.push((claim, Some(volume))),
                Some(Fate::Kept) => {}
            }
        }
        if self.objects.is_err() {
            // A directory may be left from an earlier claim of that name.
            let volumes = places(node).filter(|place| place.kind == DataKind::Volume && is_orphaned(place));
            possible.extend(volumes.filter_map(|place| Some((place.owner.as_ref()?, None))));
        }
        let mut text = String::new();
        for (claims, is_certain) in [(certain, true), (possible, false)] {
            let (noun, their, volumes_are) = if claims.len() == 1 {
                ("claim", "its", "volume is")
            } else {
                ("claims", "their", "volumes are")
            };
            let rest = if is_certain {
                format!(", and {their} pods cannot start. Afterwards, run")
            } else {
                format!(" if {their} {volumes_are} lost, which is unknown. Only in that case, run afterwards")
            };
            let names =
                print::clean(&Vec::from_iter(claims.iter().map(|(claim, _)| claim.as_str())).join(", "));
            let commands = claims.iter().flat_map(|(claim, volume)| self.commands(claim, *volume));
            let heading = format!("The {noun} {names} will be orphaned{rest}:");
            text += &section(&heading, commands.map(|command| vec![command]));
        }
        if text.is_empty() { text } else { text + AFTERWARDS }
    }

    /// Kubernetes keeps a deleted claim while a pod uses it, and a deleted volume while it is bound.
    fn commands(&self, claim: &String, volume: Option<&Volume>) -> Vec<String> {
        let delete = |kind: &str, name: &str| {
            let object = match name.split_once('/') {
                Some((namespace, name)) => format!("-n {} {}", word(namespace), word(name)),
                None => word(name).into(),
            };
            format!("kubectl delete {kind} {object} --wait=false --ignore-not-found")
        };
        let pods = self.objects.iter().flat_map(|it| &it.pods).filter(|pod| pod.claims.contains(claim));
        let pods = pods.map(|pod| delete("pod", &pod.name));
        [delete("pvc", claim)]
            .into_iter()
            .chain(pods)
            .chain(volume.map(|it| delete("pv", &it.name)))
            .collect()
    }

    fn pods<'a>(&'a self, node: &'a NodeFacts) -> impl Iterator<Item = &'a Pod> {
        self.objects.iter().flat_map(|it| &it.pods).filter(|pod| pod.node == node.name.as_str())
    }

    fn volumes<'a>(&'a self, node: &'a NodeFacts) -> impl Iterator<Item = &'a Volume> {
        self.objects.iter().flat_map(|it| it.volumes_of(&node.name))
    }
}

fn places(node: &NodeFacts) -> impl Iterator<Item = &DataPlace> {
    node.data.iter().flat_map(|data| &data.places)
}

fn empty_dirs(node: &NodeFacts) -> impl Iterator<Item = LocalVolume> {
    places(node).filter(|place| place.kind == DataKind::EmptyDir).map(|place| LocalVolume {
        claim: place.owner.as_ref().unwrap_or(&place.path).clone(),
        bytes: place.bytes,
        is_partial: place.is_partial,
    })
}

/// A name for a command that the operator copies. Names come from the network, so nothing else may pass.
fn word(name: &str) -> &str {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
    if is_plain && name.starts_with(|first| first != '-') { name } else { "NAME" }
}

fn row(volume: &LocalVolume) -> Vec<String> {
    vec![volume.claim.clone(), size(volume.bytes, volume.is_partial)]
}

fn size(bytes: u64, is_partial: bool) -> String {
    format!("{}{}", if is_partial { "at least " } else { "" }, print::bytes(bytes))
}

/// An indented table below a heading. Empty without rows.
fn section(heading: &str, rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows: Vec<Vec<String>> = rows.into_iter().map(|row| [vec![String::new()], row].concat()).collect();
    // The table's own head is an empty line.
    if rows.is_empty() { String::new() } else { format!("{heading}{}", print::table(&[""; 4], &rows)) }
}
