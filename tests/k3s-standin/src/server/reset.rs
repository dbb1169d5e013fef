//! `--cluster-reset`: makes a cluster with one member again. With `--cluster-reset-restore-path=…`, etcdutl restores
//! a snapshot first.

use crate::base::paths::Paths;
use crate::base::settings::Settings;
use crate::base::{clock, log};
use crate::etcd::config::{Initial, Member};
use crate::etcd::gateway::USUAL;
use crate::server::bootstrap::{bundle, datastore_key, unpack};
use crate::server::state::K3s;
use anyhow::{Context, bail, ensure};
use k3s_model::texts;
use std::path::Path;
use std::process::Command;

/// k3s's checks of the reset options, in its order (pkg/cli/server/server.go, pkg/cluster/managed.go, pkg/etcd/etcd.go).
/// A start without a reset removes the reset flag.
pub fn admit(settings: &Settings, paths: &Paths) -> anyhow::Result<()> {
    let flag = paths.reset_flag();
    if !settings.cluster_reset {
        ensure!(
            settings.restore_path.is_none(),
            "invalid flag use; --cluster-reset required with --cluster-reset-restore-path"
        );
        let _none = std::fs::remove_file(flag);
        return Ok(());
    }
    ensure!(settings.server.is_none(), texts::RESET_WITH_SERVER);
    let Some(snapshot) = &settings.restore_path else {
        ensure!(
            !flag.exists(),
            "cluster-reset was successfully performed, please remove the cluster-reset flag and start k3s normally, if you need to perform another cluster reset, you must first manually delete the {} file",
            flag.display()
        );
        return Ok(());
    };
    let kept = paths.server().join("token");
    ensure!(
        settings.has_inline_token || kept.exists(),
        "{} does not exist, please pass --token to complete the restoration",
        kept.display()
    );
    // k3s takes the path for the name of an object in the bucket.
    ensure!(!settings.etcd_s3, "failed to download snapshot from S3: the stand-in has no S3");
    let file = Path::new(snapshot);
    ensure!(file.exists(), "etcd: snapshot path does not exist: {snapshot}");
    ensure!(!file.is_dir(), "etcd: snapshot path must be a file, not a directory: {snapshot}");
    Ok(())
}

/// Runs before etcd starts. For a snapshot it moves db/etcd to db/etcd-old-<unix time> and restores db/etcd from it.
pub fn prepare(k3s: &K3s, etcd: &Path) -> anyhow::Result<()> {
    let db = k3s.paths.etcd_db();
    // the member gets a new name in any case
    if let Err(e) = std::fs::remove_file(k3s.paths.name_file())
        && e.kind() != std::io::ErrorKind::NotFound
    {
        return Err(e).context("removing db/etcd/name");
    }
    if let Some(snapshot) = &k3s.settings.restore_path {
        let etcdutl = etcd.with_file_name("etcdutl");
        if !etcdutl.is_file() {
            bail!("a restore needs etcdutl beside {}", etcd.display());
        }
        let old = db.with_file_name(format!("etcd-old-{}", clock::unix_now()));
        if db.exists() {
            std::fs::rename(&db, &old).context("moving db/etcd aside")?;
            log::info(&format!("Pre-restore etcd database moved to {}", old.display()));
        }
        let name = crate::server::datastore::own_name(&k3s.paths.db().join("restored-name"), &k3s.node)?;
        std::fs::remove_file(k3s.paths.db().join("restored-name"))?;
        let me = Member { name: &name, ip: &k3s.ip };
        // k3s passes no token, so the cluster's ID and the member's depend only on this server's address
        let output = Command::new(&etcdutl)
            .args(["snapshot", "restore", snapshot, "--name", &name, "--data-dir"])
            .arg(&db)
            .args(["--initial-cluster", &format!("{name}={}", me.peer_url())])
            .args(["--initial-advertise-peer-urls", &me.peer_url()])
            .arg("--initial-cluster-token=")
            .output()
            .context("running etcdutl")?;
        if !output.status.success() {
            bail!("etcdutl: {}", String::from_utf8_lossy(&output.stderr).trim());
        }
        crate::base::paths::write(&k3s.paths.name_file(), 0o600, name.as_bytes())?;
    }
    // as in k3s, a reset that is interrupted from here on leaves the flag behind
    crate::base::paths::write(&k3s.paths.reset_flag(), 0o600, b"")?;
    Ok(())
}

pub fn initial(k3s: &K3s) -> Initial {
    if k3s.settings.restore_path.is_some() { Initial::FromDisk } else { Initial::ForceNew }
}

/// Checks that etcd has one member. Then k3s ends.
pub async fn finish(k3s: &K3s) -> anyhow::Result<()> {
    let members = k3s.gateway.members(std::time::Duration::from_secs(5)).await?;
    if members.len() != 1 {
        bail!("etcd still has {} members", members.len());
    }
    if k3s.settings.restore_path.is_some() {
        let kept = k3s.gateway.get(&datastore_key(&k3s.secrets.server), USUAL).await?;
        let Some(kept) = kept else {
            bail!("bootstrap data already found and encrypted with different token")
        };
        log::warn("Updating bootstrap data on disk from datastore");
        unpack(&serde_json::from_slice(&kept.value)?, &k3s.paths)?;
    }
    Ok(())
}

/// Saves the cluster's CAs in the datastore if they are missing, so that each snapshot has them.
pub async fn keep_bundle(k3s: &K3s) -> anyhow::Result<()> {
    let key = datastore_key(&k3s.secrets.server);
    if k3s.gateway.get(&key, USUAL).await?.is_none() {
        log::info("Saving cluster bootstrap data to datastore");
        k3s.gateway.put(&key, &bundle(&k3s.paths, &k3s.settings)?.to_string()).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::paths::write;
    use crate::base::settings::read_flags;

    #[test]
    fn a_reset_is_refused_where_k3s_refuses_it() {
        let root = tempfile::tempdir().unwrap();
        let (paths, file) = (Paths::new(root.path(), None), root.path().join("file"));
        write(&file, 0o600, b"secret").unwrap();
        let refusal = |flags: &str| {
            let flags = flags.replace("RESTORE", "--cluster-reset --cluster-reset-restore-path=FILE");
            let flags = flags.replace("FILE", file.to_str().unwrap());
            let flags: Vec<String> = flags.split_whitespace().map(String::from).collect();
            let settings = Settings::meant(&read_flags(&flags).unwrap()).unwrap();
            admit(&settings, &paths).err().map(|why| why.to_string()).unwrap_or_default()
        };
        assert!(refusal("--cluster-reset-restore-path=FILE").contains("--cluster-reset required"));
        assert!(refusal("RESTORE --token-file=FILE").contains("please pass --token"));
        assert!(refusal("RESTORE --token=x --etcd-s3").contains("from S3"));
        assert!(refusal("RESTORE-missing --token=x").contains("path does not exist"));
        assert_eq!(refusal("RESTORE --token=x --etcd-s3 --etcd-s3=false"), "");
        write(&paths.server().join("token"), 0o600, b"x").unwrap();
        write(&paths.reset_flag(), 0o600, b"").unwrap();
        assert_eq!(refusal("RESTORE"), "");
        assert!(refusal("--cluster-reset").contains("must first manually delete"));
        assert_eq!([refusal(""), refusal("--cluster-reset")], ["", ""]);
    }
}
