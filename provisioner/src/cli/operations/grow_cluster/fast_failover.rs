//! Offers `fast_failover` to a cluster that has grown.
//!
//! New timers restart k3s, which would stop the API of a single server. So they are not part of the table of new
//! machines, but follow when all servers vote.

use crate::api::install::PlanPart;
use crate::api::routes;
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
    let has_old_agent =
        client.get(routes::STATUS)?.machines.iter().any(|it| it.agent_lacks(Capability::FastFailover));
    if has_old_agent || !suits_fast_failover(&config, &client.get(routes::PLAN)?) {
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
fn suits_fast_failover(config: &Config, plans: &[PlanPart]) -> bool {
    let has_nvme =
        |plan: &PlanPart| plan.disks.iter().any(|disk| disk.chosen && disk.name.starts_with("nvme"));
    are_timers_undecided(config)
        && config
            .servers()
            .all(|server| plans.iter().any(|plan| plan.name == server.name.as_str() && has_nvme(plan)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::install::DiskPart;
    use crate::machines::proposal::tests::config_with;

    #[test]
    fn a_grown_cluster_is_offered_short_timers_if_all_system_disks_are_nvme() {
        for (first_disk, settings, is_offered) in
            [("nvme0n1", "", true), ("sda", "", false), ("nvme0n1", "k3s.fast_failover = false", false)]
        {
            let plans = [(1, first_disk), (2, "nvme0n1"), (3, "nvme0n1")].map(|(n, system)| {
                let disks = ["sda", "nvme0n1"].map(|name| DiskPart {
                    name: name.into(),
                    chosen: name == system,
                    ..DiskPart::default()
                });
                PlanPart { name: format!("mini-pc-{n}"), disks: disks.into(), ..PlanPart::default() }
            });
            assert_eq!(suits_fast_failover(&config_with("ha", 3, settings), &plans), is_offered);
        }
    }
}
