//! Writes a context for each server. The current one is the virtual address, or a server
//! that answers now.

mod merge;

use crate::cli::clients::kubernetes::Access;
use crate::cli::clients::{credential, new_runtime, sudo};
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config::text;
use crate::durable::{NewFile, PRIVATE};
use anyhow::Context;
pub(crate) use merge::merge;
use merge::{ListEntry, current_context};
use muster_identity::http::Client as Http;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use zeroize::Zeroizing;

/// Stands in place of a server's name. No machine can be called so.
const VIP: &str = "the virtual address";
/// How long an API server may take to say that it is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(3);
/// After the death of etcd's leader, no API server is ready for up to ten seconds.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Ready,
    NotReady(String),
    Silent(String),
}

/// Where the contexts are written.
pub(crate) enum Destination {
    /// They are merged into the file that kubectl uses.
    Default,
    MergeInto(PathBuf),
    /// This file will have only them.
    Replace(PathBuf),
}

pub(crate) fn write_kubeconfig(common: &Common, destination: &Destination) -> Result<(), Failure> {
    let path = match destination {
        Destination::Default => default_kubeconfig()?,
        Destination::MergeInto(path) | Destination::Replace(path) => path.clone(),
    };
    let old =
        if matches!(destination, Destination::Replace(_)) { Zeroizing::default() } else { read(&path)? };
    let mut access = Access::ask(common)?;
    access.servers.extend(access.vip.map(|vip| (VIP.to_owned(), vip)));
    let states = new_runtime()?.block_on(wait_for_servers(&access, ELECTION_TIMEOUT))?;
    let current = choose(&access, current_context(&old).as_deref(), &best(&states));
    let text = merge(&old, &entries(&access), &current)
        .with_context(|| format!("cannot change `{}`", path.display()))
        .context("the file was not changed\nhint: `--output FILE` writes a separate file; kubectl can read several: KUBECONFIG=FILE:FILE")?;
    replace(&path, text.as_bytes())?;
    for (server, health) in &states {
        match health {
            Health::Ready => {}
            Health::NotReady(why) => print::note(&format!("{server}: its API server is not ready ({why})")),
            Health::Silent(why) => print::note(&format!("{server} does not answer: {why}")),
        }
    }
    print::note(&format!("`{}` has a context for each server; kubectl uses {current}", path.display()));
    if states.iter().all(|(_, health)| *health != Health::Ready) {
        return Err(Code::TimedOut.because("no API server is responding\nhint: `muster status` says why; run this command again when a server is ready"));
    }
    Ok(())
}

pub(crate) fn default_kubeconfig() -> anyhow::Result<PathBuf> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    default_path(variable("KUBECONFIG"), variable("HOME"))
        .context("neither KUBECONFIG nor HOME is set\nhint: `--output FILE` names the file to write")
}

/// The file that kubectl would use: the first existing one of the list, or the last one.
fn default_path(kubeconfig: Option<OsString>, home: Option<OsString>) -> Option<PathBuf> {
    let Some(list) = kubeconfig else { return Some(Path::new(&home?).join(".kube/config")) };
    let files: Vec<PathBuf> =
        std::env::split_paths(&list).filter(|path| !path.as_os_str().is_empty()).collect();
    files.iter().find(|path| path.exists()).or(files.last()).cloned()
}

pub(crate) fn read(path: &Path) -> anyhow::Result<Zeroizing<String>> {
    match text::read(path) {
        Ok(text) => Ok(text.into()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Zeroizing::default()),
        Err(error) => Err(error).with_context(|| format!("cannot read `{}`", path.display())),
    }
}

/// Asks again while servers answer but none is ready, for at most `limit`.
async fn wait_for_servers(access: &Access, limit: Duration) -> anyhow::Result<Vec<(String, Health)>> {
    let until = Instant::now() + limit;
    loop {
        let states = ask_servers(access).await?;
        let healthiest = states.iter().map(|(_, health)| health).min();
        if !matches!(healthiest, Some(Health::NotReady(_))) || Instant::now() >= until {
            return Ok(states);
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// The servers that are ready, or else those that answer at all.
fn best(states: &[(String, Health)]) -> Vec<&str> {
    let any_is_ready = states.iter().any(|(_, health)| *health == Health::Ready);
    let is_best = |health: &Health| match health {
        Health::Ready => true,
        Health::NotReady(_) => !any_is_ready,
        Health::Silent(_) => false,
    };
    states.iter().filter(|(_, health)| is_best(health)).map(|(server, _)| server.as_str()).collect()
}

/// A server whose certificate does not name its address counts as silent.
async fn ask_servers(access: &Access) -> anyhow::Result<Vec<(String, Health)>> {
    let config = access.admin.tls()?;
    let mut asked = JoinSet::new();
    for (server, api) in access.servers.clone() {
        let [mut http, mut second] = [(); 2].map(|()| Http::new(api, config.clone()));
        asked.spawn(async move {
            // `/readyz` blocks while etcd has no leader. k3s answers `/ping` by itself.
            let health =
                match tokio::join!(http.get("/readyz", READY_TIMEOUT), second.get("/ping", READY_TIMEOUT)) {
                    (Ok(answer), _) if answer.status == 200 => Health::Ready,
                    (Ok(answer), _) => Health::NotReady(format!("status {}", answer.status)),
                    (Err(_), Ok(_)) => Health::NotReady("its health check timed out".into()),
                    (Err(error), Err(_)) => Health::Silent(format!("{:#}", anyhow::Error::new(error))),
                };
            (server, health)
        });
    }
    let mut states = asked.join_all().await;
    states.sort();
    Ok(states)
}

fn context_name(access: &Access, server: &str) -> String {
    if server == VIP { format!("{}.muster", access.cluster) } else { format!("{}-{server}", access.cluster) }
}

/// Chooses the current context. The virtual address comes first. Else it does not change if its server still answers.
fn choose(access: &Access, now: Option<&str>, ready: &[&str]) -> String {
    if ready.contains(&VIP) {
        return context_name(access, VIP);
    }
    let ready: Vec<String> = ready.iter().map(|server| context_name(access, server)).collect();
    let first = || access.servers.first().map(|(server, _)| context_name(access, server));
    let stays = ready.iter().find(|name| Some(name.as_str()) == now);
    stays.or(ready.first()).cloned().or_else(first).unwrap_or_default()
}

fn entries(access: &Access) -> Vec<ListEntry> {
    let admin = &access.admin;
    let user = format!("{}-admin", access.cluster);
    let mut entries = vec![ListEntry {
        list: "users",
        name: user.clone(),
        rest: format!(
            "  user:\n    client-certificate-data: {}\n    client-key-data: {}\n",
            admin.certificate, *admin.key
        ),
    }];
    for (server, api) in &access.servers {
        let name = context_name(access, server);
        let (cluster, user) = (merge::scalar(&name), merge::scalar(&user));
        let context = format!("  context:\n    cluster: {cluster}\n    user: {user}\n");
        let server =
            format!("  cluster:\n    certificate-authority-data: {}\n    server: https://{api}\n", admin.ca);
        entries.push(ListEntry { list: "clusters", name: name.clone(), rest: server });
        entries.push(ListEntry { list: "contexts", name, rest: context });
    }
    entries
}

/// Replaces the whole file. The new one is first written to `FILE.lock`: kubectl changes
/// nothing while that exists.
fn replace(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    // If it is a link, the file behind it is replaced.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_path_buf());
    if let Some(folder) = path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
        credential::make_folder(folder)?;
    }
    let lock = path.with_added_extension("lock");
    match NewFile::create(&lock, bytes, PRIVATE) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            anyhow::bail!(
                "`{}` exists: another program is changing the file\nhint: if none is, remove it",
                lock.display()
            );
        }
        written => {
            let replaced = written.map_err(anyhow::Error::from).and_then(|new| {
                sudo::inherit_owner(&lock)?;
                Ok(new.replace(&path)?)
            });
            replaced.with_context(|| format!("cannot write `{}`", path.display()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::clients::kubernetes::fake::{Fake, off};
    use std::os::unix::fs::PermissionsExt;

    #[tokio::test]
    async fn the_current_context_is_a_server_that_answers() {
        let mut access = Fake::default().serve("127.0.0.1");
        access.servers.insert(0, off());
        let states = ask_servers(&access).await.unwrap();
        assert!(matches!(states[..], [(_, Health::Silent(_)), (_, Health::Ready)]), "{states:?}");
        let text = merge("", &entries(&access), &choose(&access, Some("lab-off"), &["one"])).unwrap();
        assert_eq!(current_context(&text).as_deref(), Some("lab-one"));
        assert!(text.contains(&format!("server: https://{}\n", access.servers[1].1)), "{text}");
        assert_eq!(text.matches("client-key-data").count(), 1, "all contexts share one user");
    }

    #[tokio::test]
    async fn an_election_is_waited_for_and_a_dead_server_is_the_last_choice() {
        let fake = Fake::default();
        let mut access = fake.serve("127.0.0.1");
        access.servers.insert(0, off());
        fake.get().busy = 4;
        let states = wait_for_servers(&access, Duration::ZERO).await.unwrap();
        assert_eq!(states[1].1, Health::NotReady("status 503".into()));
        assert_eq!(choose(&access, Some("lab-off"), &best(&states)), "lab-one");
        assert_eq!(wait_for_servers(&access, ELECTION_TIMEOUT).await.unwrap()[1].1, Health::Ready);
    }

    #[tokio::test]
    async fn a_server_whose_check_waits_for_etcd_is_asked_again() {
        let fake = Fake::default();
        let access = fake.serve("127.0.0.1");
        fake.get().check_hangs_once = true;
        assert_eq!(wait_for_servers(&access, ELECTION_TIMEOUT).await.unwrap()[0].1, Health::Ready);
        assert!(!fake.get().check_hangs_once);
    }

    /// Debian's `kubectl` reads the file, which has another cluster too, and uses the server that is on.
    #[tokio::test]
    #[ignore = "needs kubectl"]
    async fn kubectl_uses_the_file() {
        let mut access = Fake::default().serve("127.0.0.1");
        access.servers.insert(0, off());
        let folder = tempfile::tempdir().unwrap();
        let (home, file) = (folder.path().to_path_buf(), folder.path().join("config"));
        let kubectl = move |arguments: &'static [&'static str]| {
            let mut command = std::process::Command::new("kubectl");
            command.env("HOME", &home).arg("--kubeconfig").arg(home.join("config")).args(arguments);
            tokio::task::spawn_blocking(move || netns::must(&mut command))
        };
        kubectl(&["config", "set-cluster", "work", "--server=https://work.example:6443"]).await.unwrap();
        kubectl(&["config", "set-context", "work", "--cluster=work"]).await.unwrap();
        kubectl(&["config", "use-context", "work"]).await.unwrap();
        let old = read(&file).unwrap();
        let text = merge(&old, &entries(&access), &choose(&access, Some("work"), &["one"])).unwrap();
        replace(&file, text.as_bytes()).unwrap();
        let contexts = kubectl(&["config", "get-contexts", "-o", "name"]).await.unwrap();
        assert_eq!(contexts.lines().collect::<Vec<_>>(), ["lab-off", "lab-one", "work"]);
        assert_eq!(kubectl(&["config", "current-context"]).await.unwrap().trim(), "lab-one");
        assert_eq!(kubectl(&["get", "--raw", "/readyz"]).await.unwrap().trim(), "\"ok\"");
    }

    #[tokio::test]
    async fn a_current_server_that_still_answers_stays() {
        let mut access = Fake::default().serve("127.0.0.1");
        access.servers.push(("two".into(), access.servers[0].1));
        assert_eq!(choose(&access, Some("lab-two"), &["one", "two"]), "lab-two");
        assert_eq!(choose(&access, Some("work"), &["one", "two"]), "lab-one");
        assert_eq!(choose(&access, Some("work"), &[]), "lab-one", "there has to be one");
    }

    #[test]
    fn the_file_is_chosen_as_kubectl_does() {
        let folder = tempfile::tempdir().unwrap();
        let (there, missing) = (folder.path().join("there"), folder.path().join("missing"));
        std::fs::write(&there, "").unwrap();
        let list = |files: &[&Path]| Some(std::env::join_paths(files).unwrap());
        assert_eq!(default_path(list(&[&missing, &there]), None), Some(there));
        assert_eq!(default_path(list(&[&missing]), None), Some(missing));
        assert_eq!(default_path(None, Some("/home/ann".into())), Some("/home/ann/.kube/config".into()));
        assert_eq!(default_path(None, None), None);
    }

    #[test]
    fn the_file_is_private_and_replaced_as_a_whole() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(".kube/config");
        replace(&file, b"one").unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
        let link = folder.path().join("link");
        std::os::unix::fs::symlink(&file, &link).unwrap();
        replace(&link, b"two").unwrap();
        assert!(link.is_symlink());
        assert_eq!(std::fs::read(&file).unwrap(), b"two");
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let lock = folder.path().join(".kube/config.lock");
        std::fs::write(&lock, "kubectl").unwrap();
        assert!(replace(&file, b"three").unwrap_err().to_string().contains("config.lock"));
        assert_eq!(std::fs::read(&lock).unwrap(), b"kubectl", "it belongs to somebody else");
        assert_eq!(std::fs::read(&file).unwrap(), b"two");
    }
}
