//! Starts etcd with its configuration, watches it, and handles its end.

use crate::base::{clock, log, paths};
use crate::etcd::child::Etcd;
use crate::etcd::config::{Initial, Member, with_arguments};
use crate::etcd::metrics;
use crate::server::state::{End, K3s, Phase};
use k3s_model::names::member_name;
use k3s_model::texts;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::rc::Rc;
use tokio::sync::oneshot;

/// Reads the member name in db/etcd/name, or makes it at the first start.
pub fn own_name(file: &Path, node: &str) -> std::io::Result<String> {
    match std::fs::read_to_string(file) {
        Ok(name) => Ok(name.trim().to_owned()),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            let mut random = [0; 8];
            getrandom::fill(&mut random).map_err(std::io::Error::other)?;
            let name = member_name(node, u64::from_le_bytes(random));
            paths::write(file, 0o600, name.as_bytes())?;
            Ok(name)
        }
        Err(e) => Err(e),
    }
}

/// Moves db/etcd away when there is a tombstone and the config says `server:`. k3s does this without a confirmation.
pub fn move_aside(etcd_db: &Path) -> std::io::Result<()> {
    std::fs::rename(etcd_db, etcd_db.with_file_name(format!("etcd-backup-{}", clock::unix_now())))
}

/// Starts etcd and watches it. To stop it, send a channel to the returned sender, which gets a message at the end.
pub fn start(
    k3s: &Rc<K3s>,
    etcd: &Path,
    initial: &Initial,
) -> std::io::Result<oneshot::Sender<oneshot::Sender<()>>> {
    let name = k3s.member_name.borrow().clone();
    let member = Member { name: &name, ip: &k3s.ip };
    let dir = k3s.paths.etcd_db();
    let file = dir.join("config");
    let config = with_arguments(&member.config(&k3s.paths, initial), &k3s.settings.etcd_arg);
    paths::write(&file, 0o600, config.as_bytes())?;
    std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o700))?;
    let child = Etcd::start(etcd, &file)?;
    k3s.phase.set(Phase::Etcd);
    let (stop, stopped) = oneshot::channel();
    tokio::task::spawn_local(watch(k3s.clone(), child, stopped));
    Ok(stop)
}

async fn watch(k3s: Rc<K3s>, mut child: Etcd, stop: oneshot::Receiver<oneshot::Sender<()>>) {
    tokio::select! {
        reply = stop => {
            child.stop().await;
            if let Ok(reply) = reply {
                let _ = reply.send(());
            }
        }
        status = child.wait() => {
            // wait until the last lines of its log are read
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            let status = status.map_or_else(|e| e.to_string(), |s| s.to_string());
            ended(&k3s, child.removed.get(), &status).await;
        }
    }
}

/// etcd has ended by itself.
async fn ended(k3s: &K3s, removed: bool, status: &str) {
    match (removed, k3s.listed.get()) {
        (true, true) => {
            if let Err(e) = paths::write(&k3s.paths.tombstone(), 0o600, b"") {
                log::error(&format!("cannot write the tombstone: {e}"));
            }
            log::info(texts::REMOVED);
            k3s.end(End::Silent);
        }
        // removed while it was down: the real k3s then runs on with these messages, unhealthy and without a tombstone
        (true, false) => {
            k3s.phase.set(Phase::Lingering);
            log::raw(&format!(
                "{{\"level\":\"warn\",\"msg\":\"server error\",\"error\":{:?}}}",
                texts::PERMANENTLY_REMOVED
            ));
            log::raw(&format!("{{\"level\":\"warn\",\"msg\":{:?}}}", texts::DATA_DIR_MUST_GO));
            metrics::stand_in_for_removed().await;
        }
        (false, _) => k3s.end(End::Fatal(format!("etcd exited: {status}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_name_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("name");
        let name = own_name(&file, "mini-pc-1").unwrap();
        assert!(name.starts_with("mini-pc-1-") && name.len() == "mini-pc-1-".len() + 8);
        assert_eq!(own_name(&file, "mini-pc-1").unwrap(), name);
    }
}
