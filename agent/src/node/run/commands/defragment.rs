//! Shrinks this server's etcd database, and clears its alarm.
//!
//! Each member clears only its own alarm, and one that is still too large raises it again. So the members can take turns in
//! any order, and an interrupted round can simply be repeated.

use crate::node::probe::{Prober, parse};
use crate::state::Root;
use anyhow::{Context, ensure};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// For each request. A database of 2 GiB takes about a minute on a slow disk.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(240);
/// While etcd is full, k3s keeps exiting with it. A turn that this interrupts starts over within this time.
const RESTART_TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// etcd preallocates this much for its log.
const SPARE_BYTES: u64 = 64 << 20;
const STATUS: &str = "/v3/maintenance/status";
const ALARM: &str = "/v3/maintenance/alarm";

pub(super) async fn run(root: &Root) -> anyhow::Result<String> {
    let prober = Prober::new(root.clone())?;
    let deadline = Instant::now() + RESTART_TIMEOUT;
    loop {
        let had_leader = has_leader(&prober).await;
        let outcome = shrink_database(root, &prober).await;
        if outcome.is_ok() || Instant::now() > deadline || had_leader && has_leader(&prober).await {
            return outcome;
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn has_leader(prober: &Prober) -> bool {
    call_etcd(prober, STATUS, json!({})).await.is_ok_and(|status| status["leader"].is_string())
}

async fn shrink_database(root: &Root, prober: &Prober) -> anyhow::Result<String> {
    let before = call_etcd(prober, STATUS, json!({})).await?;
    let compaction = json!({"revision": before["header"]["revision"], "physical": true});
    if let Err(error) = call_etcd(prober, "/v3/kv/compaction", compaction).await {
        // A full etcd gets no new revision between two members' turns.
        ensure!(error.to_string().contains("has been compacted"), error.context("cannot compact"));
    }
    // It writes a second copy, and older versions crash if that fails.
    let needed = read_number(&call_etcd(prober, STATUS, json!({})).await?["dbSizeInUse"])? + SPARE_BYTES;
    ensure!(
        root.free_bytes().is_none_or(|free| free >= needed),
        "defragmenting needs {} MiB in /var (hint: free that space, then run muster cluster defrag)",
        needed >> 20
    );
    call_etcd(prober, "/v3/maintenance/defragment", json!({})).await.context("cannot defragment")?;
    clear_alarms(prober, read_number(&before["header"]["member_id"])?)
        .await
        .context("cannot clear the alarm")?;
    let after = call_etcd(prober, STATUS, json!({})).await?;
    let read_mib = |status: &Value| read_number(&status["dbSize"]).map(|bytes| bytes.div_ceil(1 << 20));
    Ok(format!("its database had {} MiB, and now has {} MiB", read_mib(&before)?, read_mib(&after)?))
}

/// Clears NOSPACE for this member, and for members that were removed. CORRUPT stays.
async fn clear_alarms(prober: &Prober, own_id: u64) -> anyhow::Result<()> {
    let list = prober.gateway("/v3/cluster/member/list", "{}").await?;
    let members = parse::db_info(list.status, &list.body)?;
    let raised = call_etcd(prober, ALARM, json!({"action": "GET"})).await?;
    for alarm in raised["alarms"].as_array().into_iter().flatten().filter(|it| it["alarm"] == "NOSPACE") {
        let id = read_number(&alarm["memberID"])?;
        if id == own_id || members.iter().all(|member| member.id != id) {
            let request = json!({"action": "DEACTIVATE", "memberID": alarm["memberID"], "alarm": "NOSPACE"});
            call_etcd(prober, ALARM, request).await?;
        }
    }
    Ok(())
}

async fn call_etcd(prober: &Prober, path: &str, request: Value) -> anyhow::Result<Value> {
    let answer = prober.gateway_within(REQUEST_TIMEOUT, path, &request.to_string()).await?;
    Ok(serde_json::from_slice(&answer.body)?)
}

/// etcd's gateway writes 64-bit numbers as strings.
fn read_number(value: &Value) -> anyhow::Result<u64> {
    value.as_str().and_then(|text| text.parse().ok()).context("etcd's answer lacks a number")
}
