//! Waits until this server is a listed voter and knows a leader, then sends READY=1.

use crate::base::{log, notify};
use crate::etcd::config::Member;
use crate::server::state::{End, K3s};
use k3s_model::texts;
use std::rc::Rc;
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_millis(500);
const SAY_EACH: u32 = 10;

/// `Test()` in k3s: this server must be a voter, and listed with its name and peer URL.
async fn test(k3s: &K3s) -> anyhow::Result<()> {
    let status = k3s.gateway.status().await?;
    anyhow::ensure!(!status.learner, texts::STILL_LEARNER);
    anyhow::ensure!(status.leader.is_some(), texts::NO_LEADER);
    let members = k3s.gateway.members(Duration::from_secs(2)).await?;
    let name = k3s.member_name.borrow().clone();
    let me = Member { name: &name, ip: &k3s.ip };
    if members.iter().any(|m| m.name == name && m.peer_url() == me.peer_url()) {
        return Ok(());
    }
    let found: Vec<String> = members.iter().map(|m| format!("{}={}", m.name, m.peer_url())).collect();
    Err(anyhow::anyhow!(
        "this server is not a member of the etcd cluster. Found [{}], expect: {name}={}",
        found.join(" "),
        me.peer_url()
    ))
}

/// Waits until this test passes. Returns `false` if the process must end.
pub async fn wait_for_voter(k3s: &Rc<K3s>) -> bool {
    let limit = Duration::from_millis(crate::base::version::NUMBERS.api_wait);
    let since = Instant::now();
    let mut said = 0u32;
    loop {
        watch_listing(k3s).await;
        match test(k3s).await {
            Ok(()) => return true,
            Err(why) if said.is_multiple_of(SAY_EACH) => {
                log::info(&format!("Failed to test etcd connection: {why}"));
            }
            Err(_) => {}
        }
        said += 1;
        if since.elapsed() > limit {
            k3s.end(End::Shutdown(texts::API_NOT_READY.to_owned()));
            return false;
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// Notes that this process has been a member, because it knows a leader. Only then does a removal leave a tombstone
/// and end the process.
async fn watch_listing(k3s: &K3s) {
    if k3s.gateway.status().await.is_ok_and(|status| status.leader.is_some()) {
        k3s.listed.set(true);
    }
}

/// Tells the service manager that k3s is ready.
pub fn announce(k3s: &K3s) {
    k3s.quorum_seen.set(Instant::now());
    log::info("k3s is up and running");
    notify::ready();
}
