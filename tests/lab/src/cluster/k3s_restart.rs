//! Times a restart of k3s. New settings restart it without a drain, so a node that is silent for longer than
//! `fast_failover` allows would lose its pods' places in their Services.

use super::Run;
use crate::say;
use anyhow::{Context, Result, ensure};
use rig::wait::poll_every;
use std::process::Stdio;
use std::time::{Duration, Instant};

/// The `node-monitor-grace-period` of `fast_failover`.
const GRACE_PERIOD_S: f64 = 20.0;
const RESTART_TIMEOUT: Duration = Duration::from_mins(10);
/// A kubelet renews its Lease every 2.5 s.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const DAY_S: f64 = 86_400.0;

impl Run<'_> {
    /// Restarts k3s on one worker and on one server.
    pub(super) fn time_k3s_restarts(&mut self) -> Result<Vec<String>> {
        self.site.provisioner.kubeconfig(&[])?;
        let mut complaints = Vec::new();
        for (role, unit) in [("worker", "k3s-agent"), ("server", "k3s")] {
            let Some(node) = self.named_by_role(role).pop() else { continue };
            let gap_s = longest_gap_s(&self.record_heartbeats_during_restart(&node, unit)?);
            let result = format!("{node} sent no heartbeat for {gap_s:.1} s while k3s restarted");
            say(&result);
            if gap_s >= GRACE_PERIOD_S {
                complaints.push(format!("{result}; `fast_failover` allows {GRACE_PERIOD_S} s"));
            }
            self.k3s_restart_s.insert(node, gap_s);
            self.site.watch(RESTART_TIMEOUT, |status| Ok(status.is_settled()))?;
        }
        Ok(complaints)
    }

    /// The renewals of the node's Lease, from one before the restart to one after it. A missed one only lengthens a gap.
    fn record_heartbeats_during_restart(&self, node: &str, unit: &str) -> Result<Vec<f64>> {
        let mut heartbeats =
            vec![self.read_heartbeat(node)?.with_context(|| format!("{node} has no Lease"))?];
        let mut ssh = self.site.provisioner.command("ssh");
        let mut restart =
            ssh.args([self.host(node)?, "systemctl", "restart", unit]).stdin(Stdio::null()).spawn()?;
        let began = Instant::now();
        // The first one that is read after the restart may still be the old kubelet's.
        let mut first_afterwards = None;
        let ended = poll_every(POLL_INTERVAL, || {
            ensure!(began.elapsed() < RESTART_TIMEOUT, "{node} sends no heartbeat after the restart of k3s");
            let ended = restart.try_wait()?;
            let Some(heartbeat) = self.read_heartbeat(node)? else { return Ok(None) };
            heartbeats.push(heartbeat);
            Ok(ended.filter(|_| *first_afterwards.get_or_insert(heartbeat) != heartbeat))
        });
        restart.kill()?;
        restart.wait()?;
        ensure!(ended?.success(), "`systemctl restart {unit}` failed on {node}");
        Ok(heartbeats)
    }

    /// By the node's own clock. `None` while the API is unavailable.
    fn read_heartbeat(&self, node: &str) -> Result<Option<f64>> {
        let options =
            ["--request-timeout=2s", "--namespace=kube-node-lease", "--output=jsonpath={.spec.renewTime}"];
        Ok(parse_second_of_day(&self.kubectl(&[["get", "lease", node], options].concat())?))
    }
}

/// Of a time such as `2026-11-24T03:45:31.250000Z`.
fn parse_second_of_day(time: &str) -> Option<f64> {
    let (_, clock) = time.trim().strip_suffix('Z')?.split_once('T')?;
    clock.split(':').try_fold(0.0, |sum, part| Some(sum * 60.0 + part.parse::<f64>().ok()?))
}

fn longest_gap_s(heartbeats: &[f64]) -> f64 {
    heartbeats.windows(2).map(|pair| (pair[1] - pair[0]).rem_euclid(DAY_S)).fold(0.0, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_may_span_midnight() {
        let read =
            ["24T23:59:50.000000Z", "24T23:59:52.500000Z", "", "25T00:00:14.000000Z", "25T00:00:14.000000Z"];
        let heartbeats: Vec<f64> =
            read.iter().filter_map(|time| parse_second_of_day(&format!("2026-11-{time}"))).collect();
        assert_eq!(longest_gap_s(&heartbeats), 21.5);
    }
}
