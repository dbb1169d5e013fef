//! Gives one request at a time access to the core, on a thread that may wait for the disk.

use crate::boot::published::Published;
use crate::config::checked::Clock;
use crate::context::Now;
use crate::core::{Core, CoreError};
use crate::store::StoreError;
use nix::time::{ClockId, clock_gettime};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::Mutex;

/// Clones share the core.
#[derive(Clone)]
pub struct Shared {
    core: Arc<Mutex<Core>>,
    /// By [`uptime`].
    started: Duration,
    clock: Clock,
    earliest: u64,
    /// The files that TFTP and HTTP serve.
    pub published: Published,
}

impl Shared {
    pub fn new(core: Core) -> Result<Self, CoreError> {
        let clock = core.context().config.provisioner.clock;
        let earliest = core.earliest()?;
        Ok(Self {
            core: Arc::new(Mutex::new(core)),
            started: uptime(),
            clock,
            earliest,
            published: Published::default(),
        })
    }

    pub fn now(&self) -> Now {
        let since = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        let unix_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, since);
        let vouched = match self.clock {
            Clock::Local => true,
            Clock::Ntp => muster_identity::clock::is_synchronised(),
        };
        Now {
            mono_ms: since(uptime().saturating_sub(self.started)),
            unix_ms,
            clock: vouched && unix_ms / 1000 >= self.earliest,
        }
    }

    /// Runs `act` on the core, in the order in which it is called: many clients must not delay the one that came first. A
    /// panic there ends a released provisioner, and systemd starts it again. Nothing that was answered is lost.
    pub async fn ask<R: Send + 'static>(
        &self,
        act: impl FnOnce(&mut Core, Now) -> R + Send + 'static,
    ) -> Result<R, tokio::task::JoinError> {
        // Not the standard library's lock, which keeps no order.
        let mut core = Arc::clone(&self.core).lock_owned().await;
        let now = self.now();
        tokio::task::spawn_blocking(move || act(&mut core, now)).await
    }
}

/// The time since the kernel started, including suspend, which `Instant` leaves out. An admission window must
/// not stay open while a laptop sleeps.
fn uptime() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::ZERO, Duration::from)
}

/// Serves exactly the files that the core may name in its answers.
pub(super) fn publish_files(core: &Core, published: &Published) -> Result<(), StoreError> {
    let files = core.served()?;
    files.iter().for_each(|file| published.publish(&file.name, &file.path, file.bytes, file.digest));
    let names: BTreeSet<&str> = files.iter().map(|file| file.name.as_str()).collect();
    published.retain(|name| names.contains(name));
    Ok(())
}
