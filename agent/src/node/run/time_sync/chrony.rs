//! Tells chronyd when to step the clock. Its own `makestep` setting knows neither the direction nor whether k3s runs, so
//! chrony.conf has none. Without a step, chronyd corrects five seconds per minute.

use super::limits::{ClockFacts, is_credible};
use crate::node::k3s::units;
use crate::program::Program;
use crate::state::Root;
use std::time::Duration;

const CHRONYC: &str = "/usr/bin/chronyc";
/// It exists while chronyd runs.
const SOCKET: &str = "/run/chrony/chronyd.sock";
const TIMEOUT: Duration = Duration::from_secs(2);
const QUERY_INTERVAL_MS: u64 = 30_000;
const UNIT: &str = "chrony.service";
/// An empty file: chronyd was stopped, because it would drag the clock two hours a day towards a wrong time.
const PAUSED: &str = "/run/muster/chrony-paused";
const PAUSE_MS: u64 = 600_000;
/// How long a chronyd that has started again is asked in every round, so that it moves the clock by very little.
const RETRY_WATCH_MS: u64 = 60_000;
const MIN_STEP_S: u64 = 1;

/// What chronyd did about the clock at the last query.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum NtpState {
    #[default]
    NoSource,
    NothingToCorrect,
    Stepped,
    /// The offset is negative if the clock is ahead.
    Slewing {
        offset_s: i64,
    },
}

#[derive(Debug, Default)]
pub(super) struct Chrony {
    pub(super) state: NtpState,
    /// The offset of a time server that is not believed.
    pub(super) refused_s: Option<i64>,
    query_at_ms: u64,
    resume_at_ms: u64,
}

impl Chrony {
    /// Steps the clock if it is behind, or if it is ahead and k3s is stopped. Returns whether it did.
    /// `provisioner_s` is how far the provisioner's clock is ahead.
    pub(super) async fn step_if_due(
        &mut self,
        root: &Root,
        facts: ClockFacts,
        provisioner_s: Option<i64>,
        now_ms: u64,
    ) -> bool {
        if root.exists(PAUSED) {
            if now_ms >= self.resume_at_ms && units::queue_job(root, "start", UNIT).await.is_ok() {
                let _repeated_next_round = root.remove(PAUSED);
            }
            return false;
        }
        self.refused_s.take_if(|_| now_ms > self.resume_at_ms + RETRY_WATCH_MS);
        let k3s_runs = facts.k3s_runs;
        // The rounds before k3s starts are the only chance for a step back.
        let is_urgent = !k3s_runs && matches!(self.state, NtpState::NoSource | NtpState::Slewing { .. });
        if now_ms < self.query_at_ms && !is_urgent && self.refused_s.is_none() {
            return false;
        }
        self.query_at_ms = now_ms + QUERY_INTERVAL_MS;
        let offset_s = run_chronyc(root, &["-c", "tracking"]).await.as_deref().and_then(parse_offset_s);
        self.refused_s.take_if(|_| offset_s.is_some());
        self.state = match offset_s {
            Some(offset_s) if !is_credible(offset_s, provisioner_s, facts) => {
                self.refused_s = Some(offset_s);
                self.resume_at_ms = now_ms + PAUSE_MS;
                if let Err(error) = pause_chronyd(root).await {
                    tracing::warn!("cannot stop chronyd: {error:#}");
                }
                NtpState::NoSource
            }
            None => NtpState::NoSource,
            Some(offset_s) if offset_s.unsigned_abs() < MIN_STEP_S => NtpState::NothingToCorrect,
            Some(offset_s)
                if (offset_s > 0 || !k3s_runs) && run_chronyc(root, &["makestep"]).await.is_some() =>
            {
                tracing::info!(offset_s, "set the clock from NTP");
                // After a step, the kernel calls the clock unsynchronised until chronyd has measured again.
                run_chronyc(root, &["burst", "2/4"]).await;
                NtpState::Stepped
            }
            Some(offset_s) => NtpState::Slewing { offset_s },
        };
        self.state == NtpState::Stepped
    }
}

async fn pause_chronyd(root: &Root) -> anyhow::Result<()> {
    root.publish(PAUSED, b"")?;
    units::queue_job(root, "stop", UNIT).await
}

async fn run_chronyc(root: &Root, arguments: &[&str]) -> Option<String> {
    if !root.exists(SOCKET) {
        return None;
    }
    let output = Program::new(root.path(CHRONYC), TIMEOUT).args(arguments).run().await.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The whole seconds that chronyd still has to add to the clock. The stratum is 0 without a source.
fn parse_offset_s(tracking: &str) -> Option<i64> {
    let mut fields = tracking.split(',');
    fields.nth(2).filter(|stratum| *stratum != "0")?;
    fields.nth(1)?.split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{scratch, write_program};

    #[tokio::test]
    async fn ntp_steps_the_clock_forward_at_any_time_and_back_only_without_k3s() {
        for (stratum, offset, k3s_runs, expected) in [
            (4, "3600.000000000", true, NtpState::Stepped),
            (4, "-3600.000000000", false, NtpState::Stepped),
            (4, "-3600.000000000", true, NtpState::Slewing { offset_s: -3600 }),
            (4, "-0.300000000", false, NtpState::NothingToCorrect),
            (0, "0.000000000", false, NtpState::NoSource),
        ] {
            let root = scratch();
            root.write(SOCKET, b"", 0o600).unwrap();
            // The first fields, as chrony 4.6 prints them.
            let tracking = format!("7F000001,127.0.0.1,{stratum},1798525921.318612452,{offset},-0.000001250");
            write_program(&root, CHRONYC, format!("#!/bin/sh\n: >\"$0.$1\"; echo {tracking}\n").as_bytes());
            let mut chrony = Chrony::default();
            chrony.step_if_due(&root, ClockFacts { k3s_runs, ..ClockFacts::default() }, None, 0).await;
            assert_eq!(chrony.state, expected, "{offset}");
            assert_eq!(root.exists("/usr/bin/chronyc.makestep"), expected == NtpState::Stepped, "{offset}");
        }
    }

    #[tokio::test]
    async fn chronyd_is_stopped_while_its_server_is_years_off_and_tried_again_later() {
        let root = scratch();
        root.write(SOCKET, b"", 0o600).unwrap();
        write_program(&root, "/bin/systemctl", b"#!/bin/sh\necho $1 >>$0.log\n");
        let mut chrony = Chrony::default();
        for (now_ms, offset_s, is_refused) in
            [(0, 63_000_000, true), (PAUSE_MS - 1, 0, true), (PAUSE_MS, 0, true), (PAUSE_MS + 1, 0, false)]
        {
            write_program(&root, CHRONYC, format!("#!/bin/sh\necho 0,0,4,0,{offset_s}.0\n").as_bytes());
            assert!(
                !chrony
                    .step_if_due(&root, ClockFacts { k3s_runs: true, ..ClockFacts::default() }, None, now_ms)
                    .await
            );
            assert_eq!(chrony.refused_s.is_some(), is_refused, "{now_ms}");
        }
        assert_eq!(root.read("/bin/systemctl.log").unwrap().unwrap(), b"stop\nstart\n");
    }

    #[test]
    fn a_time_server_that_answers_late_steps_no_clock_by_itself() {
        let config = include_str!("../../../../../images/node/root/etc/chrony/chrony.conf");
        assert!(!config.lines().any(|line| line.starts_with("makestep")));
        let (hiding, name) = crate::state::CHRONY_STEP.rsplit_once('/').unwrap();
        assert!(config.contains(&format!("confdir {hiding} /etc/chrony/older-agent\n")));
        let older =
            format!("{}/../images/node/root/etc/chrony/older-agent/{name}", env!("CARGO_MANIFEST_DIR"));
        assert_eq!(std::fs::read_to_string(older).unwrap(), "makestep 1 3\n");
    }
}
