//! Offers `fast_failover` to a cluster that has grown.
//!
//! New timers restart k3s, which would stop the API of a single server. So they are not part of the table of new
//! machines, but follow when all servers vote.

use crate::api::install::{DiskPart, PlanPart};
use crate::api::routes;
use crate::api::status::MachinePart;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::declare::plan_only;
use crate::cli::options::Common;
use crate::cli::terminal::ask::{has_terminal, question};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::config;
use crate::config::checked::Config;
use crate::config::edit::{self, Draft, Place};
use crate::machines::proposal::table::are_timers_undecided;
use muster_protocol::capability::Capability;

const BY_HAND: &str = "write fast_failover = true into [k3s] of cluster.toml, and run muster apply";

/// Either answer is written into `cluster.toml`, so the question comes only once.
pub(super) fn offer_fast_failover(common: &Common, client: &mut Client) -> Result<(), Failure> {
    // Following a growth needs no file.
    let Ok(file) = config::find(common.config.as_deref()) else { return Ok(()) };
    let Ok(config) = config::load(&file) else { return Ok(()) };
    let machines = client.get(routes::STATUS)?.machines;
    let has_old_agent = machines.iter().any(|it| it.agent_lacks(Capability::FastFailover));
    if has_old_agent || !suits_fast_failover(&config, &machines, &client.get(routes::PLAN)?) {
        return Ok(());
    }
    print::note(
        "note: all servers have NVMe disks, which allow a faster failover. The change restarts k3s on one node at a time, and pods keep running.",
    );
    // Other edits of the file need the plan of `muster apply`.
    if !has_terminal() || plan_only(client, config.text, |_| false).is_err() {
        print::note(&format!("To use it, {BY_HAND}."));
        return Ok(());
    }
    let is_fast = question("Use the short failover timers?", BY_HAND).yes_or_no(true)?;
    let draft =
        Draft::new(&file, |text| edit::set(text, Place::Table("k3s"), "fast_failover", is_fast.into()))?;
    let request = plan_only(client, draft.config.text.clone(), |edit| edit.key == "k3s.fast_failover")?;
    draft.save()?;
    client.call(routes::APPLY, &request)?;
    let progress = if is_fast { " muster status shows the progress." } else { "" };
    print::note(&format!("Applied fast_failover = {is_fast}.{progress}"));
    Ok(())
}

/// The rule of `muster up`: the file has not chosen, and the system disk of every server is NVMe.
fn suits_fast_failover(config: &Config, machines: &[MachinePart], plans: &[PlanPart]) -> bool {
    are_timers_undecided(config)
        && config.servers().map(|server| server.name.as_str()).all(|name| {
            let order = machines.iter().find(|it| it.name == name).and_then(|it| it.order.as_ref());
            plans
                .iter()
                .any(|plan| plan.name == name && runs_on_nvme(&plan.disks, order.map(|it| it.disk.as_str())))
        })
}

/// `ordered` names the disk of the node's install. Without it, as on an adopted machine, any fixed disk may hold the OS.
fn runs_on_nvme(disks: &[DiskPart], ordered: Option<&str>) -> bool {
    let may_hold_os = |disk: &&DiskPart| match ordered {
        Some(_) => [&disk.serial, &disk.wwn, &disk.path].iter().any(|id| id.as_deref() == ordered),
        None => !disk.removable && disk.data_disk.is_none(),
    };
    let candidates: Vec<&DiskPart> = disks.iter().filter(may_hold_os).collect();
    !candidates.is_empty() && candidates.iter().all(|disk| disk.name.starts_with("nvme"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::OrderPart;
    use crate::machines::proposal::tests::config_with;

    #[test]
    fn a_grown_cluster_is_offered_short_timers_if_all_system_disks_are_nvme() {
        let disks = [("sda", "SLOW"), ("nvme0n1", "FAST")].map(|(name, serial)| DiskPart {
            name: name.into(),
            serial: Some(serial.into()),
            ..DiskPart::default()
        });
        let plans = [1, 2, 3].map(|n| PlanPart {
            name: format!("mini-pc-{n}"),
            disks: disks.to_vec(),
            ..PlanPart::default()
        });
        for (first, settings, is_offered) in [
            (Some("FAST"), "", true),
            (Some("SLOW"), "", false),
            (None, "", false),
            (Some("FAST"), "k3s.fast_failover = false", false),
        ] {
            let machines = [(1, first), (2, Some("FAST")), (3, Some("FAST"))].map(|(n, disk)| MachinePart {
                name: format!("mini-pc-{n}"),
                order: disk.map(|disk| OrderPart {
                    number: "1.0.1".into(),
                    state: "done".into(),
                    disk: disk.into(),
                }),
                ..MachinePart::default()
            });
            assert_eq!(suits_fast_failover(&config_with("ha", 3, settings), &machines, &plans), is_offered);
        }
    }
}
