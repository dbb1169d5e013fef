//! Finds the nodes that wait for `muster node reinstall`.

use super::describe::Sources;
use super::live::SILENT_MS;
use crate::api::reinstall::DueReinstall;
use crate::cluster::identities::may_change_identity;
use crate::cluster::record::Cluster;
use crate::config;
use crate::config::checked::Os;
use crate::config::held_identities::find_identity_changes;
use crate::context::Now;
use crate::machines::known::machine_row;
use crate::store::StoreError;
use muster_protocol::hello::wait;

/// `text` is the operator's `cluster.toml`. A demotion is due only when the successor has joined.
pub fn find_due_reinstalls(
    sources: &Sources<'_>,
    now: Now,
    text: &str,
) -> Result<Vec<DueReinstall>, StoreError> {
    let Sources { cx, cluster, observed, .. } = *sources;
    if !matches!(cluster.record().cluster, Cluster::Up { .. }) {
        return Ok(Vec::new());
    }
    let view = cx.store.view()?;
    let moment = cx.moment(&view, now)?;
    let file = config::parse("cluster.toml", text).map_or_else(
        |_| cx.config.clone(),
        |file| file.clone().hold_identities(find_identity_changes(&cx.config, &file)),
    );
    let mut due = Vec::new();
    for machine in cx.config.machines.iter().filter(|machine| machine.os == Os::Muster) {
        let name = &machine.name;
        let row = machine_row(&view, name)?;
        let live = observed.live(name).filter(|live| live.silent_for(now.mono_ms).is_none());
        let told = live.and_then(|live| live.hello.as_ref()?.wait.as_ref());
        // Right after the provisioner's start, a running node may not have reported yet.
        let is_silent = live.is_none() && now.mono_ms > SILENT_MS;
        let claimant = observed.new_claimants(name, now).next().filter(|_| is_silent);
        let identity = file.held_identity(name).filter(|_| {
            cluster
                .with_view(&moment, |view| may_change_identity(&file, cluster.record(), view, name))
                .is_ok()
        });
        let lacks_disk = told.is_some_and(|told| [wait::NO_DISK, wait::DISK_NOT_EMPTY].contains(&told.code));
        let why = match (cluster.record().change_of(name), identity) {
            (Some(change), _) if change.waits_for_install() && lacks_disk => {
                "its reinstall needs a disk".into()
            }
            (Some(_), _) => continue,
            (None, _) if !row.installed || row.adopted => continue,
            (None, _) if claimant.is_some() => {
                "it is silent, and a machine with another key claims its name".into()
            }
            (None, _) if told.is_some() && row.marker.is_none() => {
                "its install is on none of its disks".into()
            }
            (None, Some(change)) => format!("cluster.toml gives it {}", change.describe()),
            (None, None) => continue,
        };
        due.push(DueReinstall { name: name.clone(), key: claimant.map(|found| found.key), why });
    }
    Ok(due)
}
