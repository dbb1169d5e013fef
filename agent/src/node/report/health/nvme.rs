//! Asks NVMe disks for their SMART log, with nvme-cli.

use crate::detect::text::clean;
use crate::program::{Program, RunError};
use crate::state::Root;
use muster_protocol::health::{DiskHealth, UnreadDisk};
use serde_json::Value;
use std::time::Duration;

const NVME: &str = "/usr/sbin/nvme";
pub(super) const LIMIT: Duration = Duration::from_secs(10);
/// A controller refuses commands during a reset, so an error counts only if it comes again after this time.
const RETRY: Duration = Duration::from_secs(2);

pub(super) type Answer = Result<DiskHealth, UnreadDisk>;

pub(super) async fn ask(root: &Root, name: &str, limit: Duration) -> Answer {
    let unread = |why, is_failing| UnreadDisk { name: name.into(), why, is_failing };
    let mut command = Program::new(root.path(NVME), limit);
    // nvme-cli groups digits as the locale says, also in JSON.
    command.arg("smart-log").arg(root.path("/dev").join(name)).arg("--output-format=json").env("LC_ALL", "C");
    let mut why = String::new();
    for pause in [Duration::ZERO, RETRY.min(limit)] {
        tokio::time::sleep(pause).await;
        let done = command.run().await.map_err(|error| match error {
            RunError::TimedOut(..) => {
                unread(format!("it did not respond within {} s", limit.as_secs()), true)
            }
            RunError::Io(_) | RunError::TooMuchOutput(_) => {
                unread(format!("cannot run {NVME}: {error}"), false)
            }
        })?;
        let log = find_json(&done.stdout);
        if let Some(health) = understand(name, &log) {
            return Ok(health);
        }
        why = clean(log["error"].as_str().map_or(done.stderr.as_slice(), str::as_bytes));
        if why.is_empty() {
            why = format!("nvme printed no complete log ({})", done.status);
        }
    }
    Err(unread(format!("cannot read its SMART log: {why}"), true))
}

/// Warnings may stand before and after it.
fn find_json(output: &[u8]) -> Value {
    let json = &output[output.iter().position(|byte| *byte == b'{').unwrap_or(0)..];
    serde_json::Deserializer::from_slice(json).into_iter().next().and_then(Result::ok).unwrap_or_default()
}

fn understand(name: &str, log: &Value) -> Option<DiskHealth> {
    let byte = |key: &str| u8::try_from(number(&log[key])?).ok();
    Some(DiskHealth {
        name: name.into(),
        critical_warning: byte("critical_warning")?,
        used_percent: byte("percent_used")?,
        spare_percent: byte("avail_spare")?,
        celsius: number(&log["temperature"]).and_then(|kelvin| u16::try_from(kelvin.checked_sub(273)?).ok()),
        media_errors: number(&log["media_errors"])?,
    })
}

/// Releases write counters as integers, floats or strings, and some give the bits of a warning beside its value.
/// Counters have 128 bits, so the result saturates.
fn number(value: &Value) -> Option<u32> {
    let float = match value {
        Value::Object(bits) => return number(bits.get("value")?),
        Value::String(text) => match text.strip_prefix("0x") {
            Some(hex) => return u32::from_str_radix(hex, 16).ok(),
            // No value has a fraction, so all punctuation groups digits.
            None => text.replace(|c: char| !c.is_alphanumeric() && c != '-', "").parse().ok()?,
        },
        other => other.as_f64()?,
    };
    (float >= 0.0).then_some(float as u32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{scratch, write_program};
    use muster_protocol::health::Health;
    use muster_protocol::status::Evidence;

    /// As nvme-cli prints it for a healthy disk.
    const HEALTHY: &str = r#"{
  "critical_warning":0,
  "temperature":315,
  "avail_spare":100,
  "spare_thresh":10,
  "percent_used":3,
  "endurance_grp_critical_warning_summary":0,
  "data_units_read":201526305,
  "data_units_written":188048213,
  "host_read_commands":660948177,
  "host_write_commands":251748228,
  "controller_busy_time":4612,
  "power_cycles":6,
  "power_on_hours":241,
  "unsafe_shutdowns":0,
  "media_errors":0,
  "num_err_log_entries":1,
  "warning_temp_time":0,
  "critical_comp_time":0
}"#;

    /// The sentences, without their hints, for a disk whose output differs in these values.
    fn said(values: &[(&str, &str)]) -> Vec<String> {
        let mut log: Value = serde_json::from_str(HEALTHY).unwrap();
        values.iter().for_each(|(key, value)| log[key] = serde_json::from_str(value).unwrap());
        let disks = vec![understand("nvme0", &log).unwrap()];
        let evidence = Evidence { health: Health { disks, ..Health::default() }, ..Evidence::default() };
        evidence.warnings().into_iter().map(|warning| warning.message).collect()
    }

    #[test]
    fn each_output_gives_its_sentence() {
        assert!(said(&[]).is_empty() && said(&[("percent_used", "89")]).is_empty());
        let warning = |bits| ("critical_warning", bits);
        for (values, sentence) in [
            (&[("percent_used", "93")][..], "is worn: 93 % of its rated life is used"),
            (&[warning("1"), ("avail_spare", "4")], "is failing: only 4 % of its spare blocks are left"),
            (&[warning("2"), ("temperature", "358")], "is outside its temperature range: 85 °C"),
            (
                &[warning("4"), ("percent_used", "255")],
                "reports degraded reliability, at 255 % of its rated life",
            ),
            (&[warning(r#"{"value":9,"available_spare":1,"ro":1}"#)], "has become read-only"),
            (&[("media_errors", "\"12\"")], "has had 12 media errors"),
            (&[warning("\"0x8\"")], "has become read-only"),
            (&[("media_errors", "1e30")], "has had 4294967295 media errors"),
        ] {
            assert_eq!(said(values), [format!("disk nvme0 {sentence}")]);
        }
    }

    #[test]
    fn a_number_is_the_same_in_every_locale() {
        for json in
            ["2318", "2318.0", r#""2,318""#, r#""2.318""#, r#""2'318""#, r#""2\u202f318""#, r#""2 318""#]
        {
            assert_eq!(number(&serde_json::from_str(json).unwrap()), Some(2318), "{json}");
        }
    }

    #[tokio::test]
    async fn a_disk_without_a_whole_answer_is_failing() {
        let check = async |script: &str, limit, part: &str| {
            let root = scratch();
            assert!(!ask(&root, "nvme0", limit).await.unwrap_err().is_failing, "there is no nvme-cli");
            let script = format!("#!/bin/sh\nlog() {{ echo '{HEALTHY}'; }}\n{script}\n");
            write_program(&root, NVME, script.as_bytes());
            match ask(&root, "nvme0", limit).await {
                Ok(disk) => assert_eq!((part, disk.celsius), ("", Some(42)), "{script}"),
                Err(disk) => {
                    assert!(disk.is_failing && !part.is_empty() && disk.why.contains(part), "{disk:?}")
                }
            }
        };
        let long = Duration::from_secs(60);
        tokio::join!(
            check("[ $LC_ALL = C ] && echo a warning && log && echo another one", long, ""),
            check("[ -e $0.reset ] && log; : >$0.reset", long, ""),
            check(r#"echo '{"error":"smart log: I/O error"}'; exit 1"#, long, "I/O error"),
            check("echo '/dev/nvme0: No such device' >&2; exit 1", long, "No such device"),
            check("log | head -n 5", long, "no complete log"),
            check("log | grep -v media_errors", long, "no complete log"),
            check("", long, "no complete log"),
            check("exec sleep 600", Duration::from_millis(50), "did not respond"),
        );
    }
}
