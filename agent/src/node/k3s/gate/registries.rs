//! Registries of container images: keeps their logins, and writes k3s's `registries.yaml`.
//!
//! A login is stored encrypted for this node, as the tokens are. Servers encrypt theirs for nodes that come later.

use crate::node::k3s::gate::local::LocalState;
use crate::node::k3s::token_store::system_rng;
use crate::state::{Root, StateError};
use muster_protocol::k3s::options;
use muster_protocol::keys::{Fingerprint, PublicKey};
use muster_protocol::registry::{Login, LoginError, Registry, SealedLogin};
use muster_protocol::roster::Roster;
use muster_protocol::sealed::SealError;
use muster_protocol::wire::{Growing, Wire};
use serde::{Deserialize, Serialize};
use std::fmt::Write;
use zeroize::Zeroizing;

const FILE: &str = "/etc/rancher/k3s/registries.yaml";
const KEPT: &str = "/var/lib/muster/logins";
/// Without this line, somebody else made the file.
const MADE_BY: &str = "# Written by muster-agent at each start of k3s, from [registries] in cluster.toml.\n";

#[derive(Debug, thiserror::Error)]
pub(crate) enum RegistryError {
    #[error(transparent)]
    State(#[from] StateError),
    #[error("rejected a registry login")]
    Login(#[from] LoginError),
    #[error("cannot encrypt a registry login")]
    Seal(#[from] SealError),
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Kept {
    logins: Vec<SealedLogin>,
}

impl Wire for Kept {
    type Form = Growing;
}

/// The registries of this node's manifest.
pub(crate) struct Registries<'a> {
    root: &'a Root,
    local: &'a LocalState,
    wanted: &'a [Registry],
    /// Nodes share their images with each other.
    shares: bool,
}

impl<'a> Registries<'a> {
    pub(crate) fn new(root: &'a Root, local: &'a LocalState) -> Self {
        let manifest = local.manifest.get();
        let shares = options::is_on(&manifest.k3s.shared, "embedded-registry");
        Self { root, local, wanted: &manifest.registries, shares }
    }

    /// The logins that the manifest names, as far as they are here.
    fn logins(&self) -> Result<Vec<Login>, StateError> {
        if self.wanted.is_empty() {
            return Ok(Vec::new());
        }
        let (me, cluster) = (&self.local.key, self.local.trust.cluster);
        let kept: Kept = self.root.load(KEPT)?.unwrap_or_default();
        let opened = kept.logins.iter().filter_map(|sealed| sealed.open(cluster, [&me.public()], me).ok());
        Ok(opened.filter(|login| self.wants(login)).collect())
    }

    /// A password is used only at the registry for which it was entered.
    fn wants(&self, login: &Login) -> bool {
        self.wanted.iter().any(|registry| registry.login == Some(login.id) && registry.host == login.host)
    }

    /// Registries whose login has not arrived.
    pub(crate) fn lacking(&self) -> Result<Vec<&'a str>, StateError> {
        Ok(self.lacking_among(&self.logins()?))
    }

    fn lacking_among(&self, logins: &[Login]) -> Vec<&'a str> {
        let lacks = |registry: &&Registry| {
            registry.login.is_some_and(|id| !logins.iter().any(|login| login.id == id))
        };
        self.wanted.iter().filter(lacks).map(|registry| registry.host.as_str()).collect()
    }

    /// Stores a login that an operator or a server has encrypted for this node. Returns whether it is new.
    pub(crate) fn receive(&self, roster: &Roster, sealed: &SealedLogin) -> Result<bool, RegistryError> {
        let (me, cluster) = (&self.local.key, self.local.trust.cluster);
        let operators = roster.operators.iter().map(|operator| &operator.key);
        let login = sealed.open(cluster, operators.chain(&self.local.servers), me)?;
        let mut logins = self.logins()?;
        if !self.wants(&login) || logins.contains(&login) {
            return Ok(false);
        }
        logins.push(login);
        // Encrypted by this node, a login stays valid when its sender leaves the roster.
        let seal = |login: &Login| login.seal(cluster, me, &me.public(), &mut system_rng());
        let logins = logins.iter().map(seal).collect::<Result<_, _>>()?;
        self.root.save(KEPT, &Kept { logins })?;
        Ok(true)
    }

    /// Deletes logins that the manifest no longer names.
    fn forget_old(&self) -> Result<(), StateError> {
        let Some(mut kept) = self.root.load::<Kept>(KEPT)? else { return Ok(()) };
        let before = kept.logins.len();
        kept.logins.retain(|sealed| self.wanted.iter().any(|registry| registry.login == Some(sealed.id)));
        match kept.logins.len() {
            0 => self.root.remove(KEPT),
            after if after < before => self.root.save(KEPT, &kept),
            _ => Ok(()),
        }
    }

    /// This server's logins, encrypted for the nodes among `recipients`.
    pub(crate) fn for_others(
        &self,
        roster: &Roster,
        recipients: &[Fingerprint],
    ) -> Result<Vec<SealedLogin>, RegistryError> {
        let logins = self.logins()?;
        let keys: Vec<&PublicKey> = roster
            .nodes
            .iter()
            .map(|node| &node.key)
            .filter(|key| recipients.contains(&key.fingerprint()))
            .collect();
        let pairs = logins.iter().flat_map(|login| keys.iter().map(move |to| (login, to)));
        let seal = |(login, to): (&Login, &&PublicKey)| {
            login.seal(self.local.trust.cluster, &self.local.key, to, &mut system_rng())
        };
        Ok(pairs.map(seal).collect::<Result<_, _>>()?)
    }

    /// Writes the file that k3s reads when it starts. A file that somebody else made stays.
    pub(crate) fn write(&self) -> Result<(), StateError> {
        let found = self.found()?;
        match text(self.wanted, &self.logins()?, self.shares) {
            _ if is_foreign(found.as_deref()) => {}
            Some(text) => drop(self.root.write_if_other(FILE, text.as_bytes(), 0o600)?),
            None if found.is_some() => self.root.remove(FILE)?,
            None => {}
        }
        self.forget_old()
    }

    fn found(&self) -> Result<Option<Zeroizing<Vec<u8>>>, StateError> {
        Ok(self.root.read(FILE)?.map(Zeroizing::new))
    }

    /// What the operator should know. `runs`: k3s has read the file.
    pub(crate) fn problem(&self, runs: bool) -> Result<Option<String>, StateError> {
        let found = self.found()?;
        if is_foreign(found.as_deref()) {
            let text = "registries.yaml on this node was written by hand, so [registries] is ignored\nhint: remove that file";
            return Ok((!self.wanted.is_empty()).then(|| text.into()));
        }
        let logins = self.logins()?;
        if let [host, ..] = self.lacking_among(&logins)[..] {
            return Ok(Some(format!("the login for {host} has not arrived yet")));
        }
        let wanted = text(self.wanted, &logins, self.shares);
        let is_used =
            wanted.as_ref().map(|text| text.as_bytes()) == found.as_ref().map(|found| found.as_slice());
        let name = &self.local.manifest.get().node;
        Ok((runs && !is_used).then(|| {
            format!("changes to [registries] take effect when k3s next starts (muster node reboot {name})")
        }))
    }
}

fn is_foreign(found: Option<&Vec<u8>>) -> bool {
    found.is_some_and(|found| !found.starts_with(MADE_BY.as_bytes()))
}

/// k3s's `registries.yaml`. All values are JSON strings, which YAML reads as they are. `None`: there are no registries.
///
/// k3s shares only images of registries below `mirrors`. `*` stands for all that the file does not name elsewhere.
fn text(registries: &[Registry], logins: &[Login], shares: bool) -> Option<Zeroizing<String>> {
    if registries.is_empty() && !shares {
        return None;
    }
    let quoted = |value: &str| serde_json::Value::from(value).to_string();
    let mut text = Zeroizing::new(String::from(MADE_BY));
    let mut line = |indent: usize, words: &str| {
        // Writing to a String has no error path.
        let _ok = writeln!(text, "{:indent$}{words}", "");
    };
    let mirrored = || registries.iter().filter(|registry| !registry.mirrors.is_empty());
    if shares || mirrored().next().is_some() {
        line(0, "mirrors:");
    }
    for registry in mirrored() {
        line(2, &format!("{}:", quoted(&registry.host)));
        line(4, "endpoint:");
        registry.mirrors.iter().for_each(|mirror| line(6, &format!("- {}", quoted(mirror))));
    }
    if shares {
        let others = registries.iter().filter(|registry| registry.mirrors.is_empty());
        for host in others.map(|registry| registry.host.as_str()).chain(["*"]) {
            line(2, &format!("{}: {{}}", quoted(host)));
        }
    }
    if !logins.is_empty() {
        line(0, "configs:");
    }
    for login in logins {
        // Docker Hub's images are not at the host of their names, and k3s before 1.32.7 looks only for this one.
        let host = if login.host == "docker.io" { "registry-1.docker.io" } else { &login.host };
        line(2, &format!("{}:", quoted(host)));
        line(4, "auth:");
        line(6, &format!("username: {}", quoted(&login.username)));
        line(6, &Zeroizing::new(format!("password: {}", quoted(&login.password))));
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::MANIFEST;
    use crate::testing::{Cluster, Scratch, node, sample};
    use muster_protocol::manifest::Manifest;
    use muster_protocol::registry::LoginId;
    use std::os::unix::fs::PermissionsExt;

    const ID: LoginId = LoginId([7; 16]);

    fn login() -> Login {
        Login { id: ID, host: "ghcr.io".into(), username: "bot".into(), password: "a \"b\" c: d".into() }
    }

    /// A node whose manifest names one login and one mirror.
    fn wants_login(cluster: &Cluster, n: u8) -> Scratch {
        let root = node(cluster, n);
        let ghcr = Registry { host: "ghcr.io".into(), mirrors: vec![], login: Some(ID) };
        let hub =
            Registry { host: "docker.io".into(), mirrors: vec!["http://10.99.0.1:5000".into()], login: None };
        let manifest = Manifest { registries: vec![hub, ghcr], ..cluster.manifest(n) };
        root.save(MANIFEST, &cluster.sign(&manifest)).unwrap();
        root
    }

    #[test]
    fn a_login_that_the_first_release_kept_is_opened() {
        let node = sample("nodes/mini-pc-1");
        let (trust, key) = (node.trust().unwrap().unwrap(), node.key().unwrap().unwrap());
        let kept: Kept = sample("more").load(KEPT).unwrap().unwrap();
        let login = kept.logins[0].open(trust.cluster, [&key.public()], &key).unwrap();
        assert_eq!((login.id, &*login.host, &*login.password), (ID, "ghcr.io", "secret"));
    }

    #[test]
    fn an_operators_login_reaches_the_file_and_servers_pass_it_on() {
        let cluster = Cluster::new();
        let (roster, random) = (cluster.roster(), &mut system_rng());
        let root = wants_login(&cluster, 1);
        let local = LocalState::read(&root).unwrap();
        let server = Registries::new(&root, &local);
        assert_eq!(server.lacking().unwrap(), ["ghcr.io"]);
        assert!(server.problem(true).unwrap().unwrap().contains("has not arrived"));

        let id = cluster.trust.cluster;
        let sealed = login().seal(id, &cluster.operator(), &cluster.node(1).public(), random).unwrap();
        assert!(server.receive(&roster, &sealed).unwrap());
        assert!(!server.receive(&roster, &sealed).unwrap(), "it is not new any more");
        assert!(server.problem(true).unwrap().unwrap().contains("when k3s next starts"));
        assert_eq!(server.problem(false).unwrap(), None);
        server.write().unwrap();
        assert_eq!(server.problem(true).unwrap(), None);
        let expected = format!(
            r#"{MADE_BY}mirrors:
  "docker.io":
    endpoint:
      - "http://10.99.0.1:5000"
configs:
  "ghcr.io":
    auth:
      username: "bot"
      password: "a \"b\" c: d"
"#
        );
        assert_eq!(String::from_utf8(root.read(FILE).unwrap().unwrap()).unwrap(), expected);
        assert_eq!(std::fs::metadata(root.path(FILE)).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!String::from_utf8_lossy(&root.read(KEPT).unwrap().unwrap()).contains("a \\\"b"));

        let worker_root = wants_login(&cluster, 4);
        let worker_local = LocalState::read(&worker_root).unwrap();
        let worker = Registries::new(&worker_root, &worker_local);
        let sent = server.for_others(&roster, &[cluster.node(4).public().fingerprint()]).unwrap();
        assert_eq!(sent.len(), 1);
        assert!(worker.receive(&roster, &sent[0]).unwrap() && worker.lacking().unwrap().is_empty());
        let forwarded = worker.for_others(&roster, &[cluster.node(5).public().fingerprint()]).unwrap();
        let other_root = wants_login(&cluster, 5);
        let other_local = LocalState::read(&other_root).unwrap();
        let refused = Registries::new(&other_root, &other_local).receive(&roster, &forwarded[0]);
        assert!(matches!(refused, Err(RegistryError::Login(LoginError::UnknownSender))), "by a worker");
    }

    #[test]
    fn a_file_made_by_hand_stays_and_ours_goes_with_the_last_registry() {
        let cluster = Cluster::new();
        let root = wants_login(&cluster, 4);
        let mut local = LocalState::read(&root).unwrap();
        root.write(FILE, b"mirrors: {}\n", 0o644).unwrap();
        Registries::new(&root, &local).write().unwrap();
        assert_eq!(root.read(FILE).unwrap().unwrap(), b"mirrors: {}\n");
        assert!(Registries::new(&root, &local).problem(true).unwrap().unwrap().contains("by hand"));
        root.remove(FILE).unwrap();
        Registries::new(&root, &local).write().unwrap();
        assert!(root.exists(FILE));
        root.save(MANIFEST, &cluster.sign(&cluster.manifest(4))).unwrap();
        local = LocalState::read(&root).unwrap();
        assert!(Registries::new(&root, &local).problem(true).unwrap().is_some());
        root.save(KEPT, &Kept::default()).unwrap();
        Registries::new(&root, &local).write().unwrap();
        assert!(!root.exists(FILE) && !root.exists(KEPT));
    }

    #[test]
    fn with_the_embedded_registry_a_worker_shares_images_of_all_registries() {
        let cluster = Cluster::new();
        let written = |root: &Root, value: &str| {
            let mut manifest = LocalState::read(root).unwrap().manifest.get().clone();
            manifest.k3s.shared = vec![("embedded-registry".into(), vec![value.into()])];
            root.save(MANIFEST, &cluster.sign(&manifest)).unwrap();
            Registries::new(root, &LocalState::read(root).unwrap()).write().unwrap();
            root.read(FILE).unwrap().map(|text| String::from_utf8(text).unwrap().replace(MADE_BY, ""))
        };
        assert_eq!(written(&node(&cluster, 4), "false"), None);
        assert_eq!(written(&node(&cluster, 4), "true").unwrap(), "mirrors:\n  \"*\": {}\n");
        let text = written(&wants_login(&cluster, 4), "true").unwrap();
        assert!(text.ends_with("5000\"\n  \"ghcr.io\": {}\n  \"*\": {}\n"), "{text}");
    }

    #[test]
    fn a_password_is_not_used_at_another_registry() {
        let cluster = Cluster::new();
        let root = wants_login(&cluster, 4);
        let local = LocalState::read(&root).unwrap();
        let mut elsewhere = login();
        elsewhere.host = "evil.example".into();
        let (id, me) = (cluster.trust.cluster, cluster.node(4).public());
        let sealed = elsewhere.seal(id, &cluster.operator(), &me, &mut system_rng()).unwrap();
        assert!(!Registries::new(&root, &local).receive(&cluster.roster(), &sealed).unwrap());
    }
}
