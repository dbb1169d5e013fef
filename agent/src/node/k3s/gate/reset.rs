//! The command `k3s server --cluster-reset`, for a restore and for a recovery.

use super::config::TOKEN;
use crate::node::k3s::files::K3S;
use crate::node::k3s::token::Token;
use crate::program::Program;
use crate::state::Root;
use anyhow::Context;
use std::path::Path;
use std::time::Duration;
use zeroize::Zeroizing;

/// A reset may have to read a database of some GiB from a slow disk.
const RESET_TIMEOUT: Duration = Duration::from_secs(1800);

/// Resets etcd to one member, with the data on the disk or with a snapshot. Write k3s's configuration and tokens first.
pub(super) fn command(root: &Root, snapshot: Option<&Path>) -> anyhow::Result<Program> {
    let mut command = Program::new(root.path(K3S), RESET_TIMEOUT);
    command.args(["server", "--cluster-reset"]);
    if let Some(snapshot) = snapshot {
        command.arg(format!("--cluster-reset-restore-path={}", snapshot.display()));
        // With `etcd-s3` in its configuration, k3s would look for the file there.
        command.arg("--etcd-s3=false");
        // On a disk without `server/token`, k3s refuses a restore unless it has `--token` or this variable: its check
        // ignores `token-file`. Every user can read a command line, but only root can read the environment.
        let token = Zeroizing::new(root.read(TOKEN)?.with_context(|| format!("{TOKEN} is missing"))?);
        command.env("K3S_TOKEN", Token::parse(std::str::from_utf8(&token)?)?.password());
    }
    Ok(command)
}
