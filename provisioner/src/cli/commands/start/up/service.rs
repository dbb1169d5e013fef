//! Starts the provisioner for `muster up`: as systemd's service, or else in the background.

use super::{Up, heading};
use crate::api::routes;
use crate::cli::clients::credential;
use crate::cli::clients::provisioner::Client;
use crate::cli::clients::store_access::open_store;
use crate::cli::clock::pause;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config;
use crate::store::{StoreError, state_dir};
use anyhow::Context;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// After a power cut, the provisioner first repairs its store, which is slow on an SD card.
const START: Duration = Duration::from_secs(120);

/// Repeats a request while the provisioner does not answer.
pub(super) fn retry<T>(mut request: impl FnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    let began = Instant::now();
    loop {
        match request() {
            Err(failure) if failure.is_transient() && began.elapsed() < START => pause(),
            answer => return answer,
        }
    }
}

impl Up<'_> {
    pub(super) fn start_provisioner(&self) -> Result<Client, Failure> {
        let mut client = Client::new(&self.common)?;
        let is_running = matches!(open_store(&self.common), Err(StoreError::Held { .. }));
        // In the container image, the main process starts it as soon as there are keys.
        let is_supervised = std::env::var_os("MUSTER_SUPERVISED").is_some_and(|value| !value.is_empty());
        if self.fits_the_service() && !is_supervised {
            // A provisioner that somebody has started by hand stays as it is.
            if !is_running {
                heading("Starting the provisioner (systemctl enable --now muster)");
                let started = systemctl(&["enable", "--now", "--quiet", "muster.service"]).status()?;
                if !started.success() {
                    return Err(Code::Failed
                        .because("the provisioner does not start\nhint: `journalctl -u muster` says why"));
                }
            }
        } else if !is_running && !is_supervised {
            self.start_in_background(&mut client)?;
        }
        match retry(|| client.get(routes::STATUS)) {
            Err(failure) if is_supervised && failure.is_transient() => {
                Err(Code::Failed
                    .because("the provisioner does not start\nhint: `docker compose logs` says why"))
            }
            answer => answer.map(|_| client),
        }
    }

    /// It reads `[provisioner]` only when it starts.
    pub(super) fn restart_provisioner(&self, client: &mut Client) -> Result<(), Failure> {
        if self.fits_the_service()
            && systemctl(&["is-active", "--quiet", "muster.service"]).status()?.success()
        {
            heading("[provisioner] has changed (systemctl restart muster)");
            systemctl(&["restart", "muster.service"]).status()?;
            return retry(|| client.get(routes::STATUS)).map(drop);
        }
        let hint = "hint: stop `muster serve`, or run `docker compose restart`; then run `muster up` again";
        Err(Code::Failed
            .because(format!("[provisioner] in cluster.toml has changed, which needs a restart\n{hint}")))
    }

    /// The service has no options, so it uses the default paths.
    fn fits_the_service(&self) -> bool {
        let is_same =
            |path: &Path, default: &str| path.canonicalize().ok() == Path::new(default).canonicalize().ok();
        let has_unit = || {
            let shown =
                systemctl(&["cat", "muster.service"]).stdout(Stdio::null()).stderr(Stdio::null()).status();
            shown.is_ok_and(|status| status.success())
        };
        is_same(&self.file, config::SYSTEM_FILE)
            && is_same(self.state.path(), state_dir::DEFAULT)
            && Path::new("/run/systemd/system").is_dir()
            && has_unit()
    }

    fn start_in_background(&self, client: &mut Client) -> Result<(), Failure> {
        heading("Starting the provisioner (muster serve)");
        // Not in the state directory, where the service's user could put a link in its place.
        let path = credential::folder(self.config()?.name.as_str())?.join("serve.log");
        let log = File::options().create(true).append(true).mode(0o600).open(&path);
        let log = log.with_context(|| format!("cannot write `{}`", path.display()))?;
        let mut serve = Command::new(std::env::current_exe()?);
        serve.arg("serve").arg("--config").arg(&self.file).arg("--state").arg(self.state.path());
        serve.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // SAFETY: setsid is async-signal-safe. In its own session, the provisioner outlives the terminal.
        unsafe { serve.pre_exec(|| Ok(nix::unistd::setsid().map(drop)?)) };
        let mut serve = serve.spawn().context("cannot start `muster serve`")?;
        retry(|| match serve.try_wait()? {
            Some(_) => {
                Err(Code::Failed
                    .because(format!("the provisioner has ended\nhint: {} says why", path.display())))
            }
            None => client.get(routes::STATUS),
        })?;
        print::note(&format!(
            "It runs as process {}, with its log in {}.\nwarning: it does not start when this host boots. That needs systemd, the package or `make install`, and {}",
            serve.id(),
            path.display(),
            config::SYSTEM_FILE
        ));
        Ok(())
    }
}

fn systemctl(args: &[&str]) -> Command {
    let mut command = Command::new("systemctl");
    command.args(args).stdin(Stdio::null());
    command
}
