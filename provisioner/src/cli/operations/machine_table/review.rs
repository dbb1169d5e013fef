//! Shows the table of new machines until the operator accepts it, and asks all that remains. It builds the GPU drivers
//! that the table promises, but changes no machine.

use super::text::format_table;
use super::{AcceptedTable, draft_table};
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::discovery_window::{extend_window, recall_machines};
use crate::cli::operations::erase_question::ask_to_erase;
use crate::cli::operations::image_build::gpu_drivers::{offer_drivers, provide_drivers};
use crate::cli::options::Common;
use crate::cli::terminal::ask::question;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::{print, spinner};
use crate::doctor;
use crate::machines::proposal::candidate_addresses;
use crate::machines::proposal::changes::CHANGE_HELP;
use crate::machines::proposal::plan::{PlannedRow, TablePlan};
use crate::machines::proposal::table::{MachineTable, Purpose, Row, Source};
use muster_protocol::inventory::Disk;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

/// How many addresses are probed with ARP, all at once.
const ARP_PROBES: usize = 32;
/// After a longer question, the addresses are checked again.
const ADDRESS_CHECK_LASTS: Duration = Duration::from_secs(60);

enum Answer {
    Accept,
    Changed,
    FindMore,
}

/// `None` if the operator wants to find more machines first.
pub(crate) fn review_table(
    common: &Common,
    file: &Path,
    client: &mut Client,
    table: &mut MachineTable,
) -> Result<Option<AcceptedTable>, Failure> {
    offer_drivers(client, table)?;
    let mut confirmed = Vec::new();
    let mut probed_range = None;
    loop {
        extend_window(client)?;
        if table.plan().adds_servers() && probed_range != Some(table.config.network.dhcp_pool) {
            if probed_range.is_none() {
                ask_dhcp_range(table)?;
            }
            probe_free_addresses(table);
            probed_range = Some(table.config.network.dhcp_pool);
        }
        let plan = table.plan();
        print::note(&format!("\n{}{CHANGE_HELP}", format_table(table, &plan)));
        match ask_for_change(table, &plan)? {
            Answer::Accept => {}
            Answer::Changed => continue,
            Answer::FindMore => return Ok(None),
        }
        match confirm_plan(file, client, table, plan, &mut confirmed) {
            Ok(Some(accepted)) if accepted.plan.drivers.is_empty() => return Ok(Some(accepted)),
            Ok(Some(accepted)) => {
                // Machines may leave during a build.
                if provide_drivers(common, client, table, &accepted.plan)
                    && !recall_absent_rows(client, table)?
                {
                    return Ok(Some(accepted));
                }
            }
            Ok(None) => {}
            Err(refusal) => refusal.say(),
        }
    }
}

/// `None` if the table has changed meanwhile, so that the operator must see it again.
fn confirm_plan(
    file: &Path,
    client: &mut Client,
    table: &mut MachineTable,
    plan: TablePlan,
    confirmed: &mut Vec<(Source, Disk)>,
) -> Result<Option<AcceptedTable>, Failure> {
    if recall_absent_rows(client, table)? {
        return Ok(None);
    }
    check_addresses(table, &plan)?;
    draft_table(file, client, &plan)?;
    let checked = Instant::now();
    for (row, planned) in table.rows.iter_mut().zip(&plan.rows) {
        if !confirm_disk(planned, confirmed)? {
            row.purpose = Some(Purpose::Skip);
            return Ok(None);
        }
    }
    if checked.elapsed() > ADDRESS_CHECK_LASTS {
        check_addresses(table, &plan)?;
    }
    // The file may have been edited during a question.
    draft_table(file, client, &plan)?;
    if recall_absent_rows(client, table)? {
        return Ok(None);
    }
    Ok(Some(AcceptedTable { plan }))
}

/// Asks once for each disk with data, however often the table is shown again, unless its contents have changed.
fn confirm_disk(row: &PlannedRow, confirmed: &mut Vec<(Source, Disk)>) -> Result<bool, Failure> {
    let Some(disk) = row.disk_to_install().filter(|it| !it.is_empty()).map(|it| &it.disk) else {
        return Ok(true);
    };
    let id = (row.hardware.source.clone(), disk.clone());
    if confirmed.contains(&id) {
        return Ok(true);
    }
    let found = disk.contents.as_ref().map_or(&[][..], |contents| &contents.found);
    let erases = ask_to_erase(&row.name, &disk.name, &disk.to_string(), found, "run this on a terminal")?;
    confirmed.extend(erases.then_some(id));
    Ok(erases)
}

/// There is no default, because a wrong guess lets the router give a server's address to another device.
fn ask_dhcp_range(table: &mut MachineTable) -> Result<(), Failure> {
    if table.config.network.dhcp_pool.is_some() {
        return Ok(());
    }
    print::note(
        "Servers need fixed addresses that your router does not hand out. Its DHCP or LAN\n\
         settings show its range. Type none if you reserve the addresses there.",
    );
    question("DHCP range, such as 100-199", "").value("", |typed| table.set_dhcp_range(typed))
}

fn probe_free_addresses(table: &mut MachineTable) {
    let mut candidates = candidate_addresses(&table.config, &table.own_addresses);
    // The last candidate usually lies just below the first, which suits the virtual IP.
    let last = candidates.pop();
    candidates.truncate(ARP_PROBES - 1);
    candidates.extend(last);
    let addresses: Vec<Ipv4Addr> = candidates.iter().map(|cidr| cidr.address).collect();
    let probe = || doctor::in_use(&table.config.provisioner.interface, &addresses);
    // If probes fail, `check_addresses` says so.
    let used = spinner::during("looking for free addresses", probe).unwrap_or_default();
    candidates.retain(|cidr| !used.contains(&cidr.address));
    table.free_addresses = candidates;
}

fn ask_for_change(table: &mut MachineTable, plan: &TablePlan) -> Result<Answer, Failure> {
    question("Accept the table, or type a change", "").value("accept", |typed| match &*typed.to_lowercase() {
        "accept" | "y" | "yes" => match plan.obstacles.first() {
            Some(obstacle) => anyhow::bail!("{obstacle}"),
            None => Ok(Answer::Accept),
        },
        "more" => Ok(Answer::FindMore),
        change => table.change(change).map(|()| Answer::Changed),
    })
}

/// Checks on the LAN that nobody uses the plan's addresses or hands them out. Each check listens for seconds.
fn check_addresses(table: &MachineTable, plan: &TablePlan) -> Result<(), Failure> {
    let interface = &table.config.provisioner.interface;
    let of_rows = plan.rows.iter().filter_map(|row| Some((row.address?.address, &row.hardware.macs[..])));
    let wanted = of_rows.chain(plan.virtual_ip.map(|cidr| (cidr.address, &[][..])));
    let results = spinner::during("checking the addresses", || {
        std::thread::scope(|scope| {
            let start_check = |(address, macs)| {
                scope.spawn(move || (address, doctor::why_unavailable(interface, address, macs)))
            };
            let checks: Vec<_> = wanted.map(start_check).collect();
            let results: Result<Vec<_>, _> = checks.into_iter().map(|check| check.join()).collect();
            results.map_err(|_| Code::Failed.because("the check of the addresses has failed"))
        })
    })?;
    let mut conflicts = String::new();
    for (address, result) in results {
        match result {
            Ok(why) => conflicts.extend(why.map(|why| format!("{address} {why}\n"))),
            Err(error) => print::note(&format!("warning: cannot check whether {address} is free: {error}")),
        }
    }
    if conflicts.is_empty() {
        return Ok(());
    }
    Err(Code::Failed.because(conflicts + "hint: choose another address, or correct the DHCP range"))
}

/// Returns whether a machine has stopped waiting since it was listed. It keeps its row if it boots again.
fn recall_absent_rows(client: &mut Client, table: &mut MachineTable) -> Result<bool, Failure> {
    let waiting = client.get(routes::DISCOVERED)?;
    let is_absent = |row: &Row| match row.hardware.source {
        Source::Netboot(key) => {
            row.purpose != Some(Purpose::Skip) && waiting.iter().all(|found| found.key != key)
        }
        Source::Ssh(_) => false,
    };
    let absent = table.rows.iter().filter(|row| is_absent(row));
    let absent = Vec::from_iter(absent.map(|row| (&row.name, &row.hardware.macs[..])));
    if absent.is_empty() {
        return Ok(false);
    }
    let returned = recall_machines(client, &absent)?;
    table.rows.retain_mut(|row| match returned.iter().find(|(name, _)| *name == row.name) {
        Some((_, found)) => {
            row.update(found);
            true
        }
        None => !is_absent(row),
    });
    Ok(true)
}
