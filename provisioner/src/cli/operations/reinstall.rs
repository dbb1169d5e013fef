//! Reinstalls a node: on its disk, on another disk or machine, or with the name, role and address in `cluster.toml`.
//!
//! [`prepare_reinstall`] asks all questions and changes nothing. After an interruption, the same steps do the rest.

/// Asks which disk to install on, and whether to erase it.
mod disk_questions;

use super::apply_file::show_edits;
use super::node_change::describe_pod_data;
use crate::api::apply::{Compare, Edit};
use crate::api::node::NodeAction;
use crate::api::reinstall::{DueReinstall, Reinstall, ReinstallPlan, TargetDisk};
use crate::api::routes;
use crate::api::status::ClusterStatus;
use crate::cli::clients::provisioner::Client;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config;
use crate::config::edit::{Draft, set_hardware};
use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::PlanId;

pub(crate) struct ReinstallOptions {
    pub(crate) name: NodeName,
    pub(crate) key: Option<Fingerprint>,
    pub(crate) disk: Option<String>,
    pub(crate) wipe: Option<PlanId>,
    pub(crate) force: bool,
    /// Ask nothing. This confirms the loss of the node's own install, and never that of other data.
    pub(crate) yes: bool,
}

impl ReinstallOptions {
    pub(crate) fn new(name: NodeName) -> Self {
        Self { name, key: None, disk: None, wipe: None, force: false, yes: false }
    }
}

/// A reinstall whose plan the operator has seen.
pub(crate) struct PreparedReinstall {
    pub(crate) plan: ReinstallPlan,
    request: Reinstall,
    /// The operator's file with the new hardware.
    draft: Option<Draft>,
}

/// Asks about the disk, and prints what will happen and what will be lost. The caller asks for the confirmation.
pub(crate) fn prepare_reinstall(
    common: &Common,
    client: &mut Client,
    options: &ReinstallOptions,
) -> Result<PreparedReinstall, Failure> {
    let mut request = Reinstall {
        key: options.key,
        disk: options.disk.clone(),
        wipe: options.wipe,
        text: read_valid_file(common),
        base: None,
        force: options.force,
        dry_run: true,
    };
    let mut plan = loop {
        let plan = client.call(routes::REINSTALL.at(&options.name), &request)?;
        if !disk_questions::answer_next(&plan, &mut request, options.yes)? {
            break plan;
        }
    };
    let draft = (!plan.hardware.is_empty()).then(|| draft_hardware(common, client, &plan)).transpose()?;
    request.base = plan.config.as_ref().map(|config| config.base);
    if plan.is_repeated {
        print::note(&format!("{} is already being installed", plan.name));
        return Ok(PreparedReinstall { plan, request, draft });
    }
    print::notes(&describe_reinstall(&plan));
    print::notes(&describe_pod_data(client, &plan.name, NodeAction::Reinstall, &plan.node)?);
    if let Some(config) = &mut plan.config {
        config.edits.retain(|edit| edit.key != Edit::IDENTITY || edit.machine.as_ref() != Some(&plan.name));
        if !config.edits.is_empty() {
            print::note("These changes of cluster.toml are applied with it:");
        }
        show_edits(client, config)?;
    }
    Ok(PreparedReinstall { plan, request, draft })
}

impl PreparedReinstall {
    /// Saves the file first, so that a later `muster apply` cannot bring the old hardware back. It does not wait.
    pub(crate) fn start(self, client: &mut Client) -> Result<ReinstallPlan, Failure> {
        if self.plan.is_repeated {
            return Ok(self.plan);
        }
        self.draft.iter().try_for_each(Draft::save)?;
        client.call(routes::REINSTALL.at(&self.plan.name), &Reinstall { dry_run: false, ..self.request })
    }
}

/// The nodes that wait for a reinstall, also because of edits that are not applied yet. An older provisioner names none.
pub(crate) fn find_due_reinstalls(
    common: &Common,
    client: &mut Client,
) -> Result<Vec<DueReinstall>, Failure> {
    Ok(query_due_reinstalls(client, read_valid_file(common).unwrap_or_default())?.unwrap_or_default())
}

/// An older provisioner has only `routes::ACT`.
pub(crate) fn can_plan_reinstalls(client: &mut Client) -> Result<bool, Failure> {
    Ok(query_due_reinstalls(client, String::new())?.is_some())
}

fn query_due_reinstalls(client: &mut Client, text: String) -> Result<Option<Vec<DueReinstall>>, Failure> {
    match client.call(routes::DUE_REINSTALLS, &Compare { text }) {
        Err(failure) if failure.code == Code::NotFound => Ok(None),
        answer => answer.map(Some),
    }
}

/// The silent nodes, whose place a discovered machine can take.
pub(crate) fn replaceable_nodes(status: &ClusterStatus) -> Vec<NodeName> {
    let silent = status.machines.iter().filter(|machine| machine.is_silent());
    silent.filter(|it| it.is_admitted && !it.keeps_system).filter_map(|it| it.name.parse().ok()).collect()
}

/// Refuses to add a new machine under the name of a node, and names the command that replaces that node.
pub(crate) fn refuse_taken_name(
    client: &mut Client,
    name: &NodeName,
    key: Fingerprint,
) -> Result<(), Failure> {
    let mut nodes =
        client.get(routes::STATUS)?.machines.into_iter().filter(|it| it.is_admitted && !it.keeps_system);
    match nodes.any(|node| node.name == name.as_str()) {
        true => Err(Code::Usage.because(format!(
            "`{name}` is already a node\nhint: if this machine replaces it, muster node reinstall {name} --key {key}; otherwise choose another name"
        ))),
        false => Ok(()),
    }
}

/// A plain reinstall needs no file.
fn read_valid_file(common: &Common) -> Option<String> {
    let path = config::find(common.config.as_deref()).ok().filter(|path| path.is_file())?;
    let config = config::load(&path).inspect_err(|_| {
        print::note(&format!(
            "warning: ignoring {}, which is invalid or unreadable (hint: muster check)",
            path.display()
        ));
    });
    Some(config.ok()?.text)
}

fn draft_hardware(common: &Common, client: &Client, plan: &ReinstallPlan) -> Result<Draft, Failure> {
    let path = config::find(common.config.as_deref())?;
    let draft = Draft::new(&path, |text| set_hardware(text, &plan.new_name, &plan.hardware))?;
    let cluster = &client.credential().trust.cluster_name;
    if draft.config.name.as_str() != cluster {
        let path = path.display();
        return Err(Code::Usage.because(format!(
            "`{path}` is not the file of `{cluster}`\nhint: name that with --config FILE"
        )));
    }
    Ok(draft)
}

fn describe_reinstall(plan: &ReinstallPlan) -> String {
    let machine = plan.new_machine.as_ref().map(|it| format!(" on {it}")).unwrap_or_default();
    let identity = plan.new_identity.as_ref().map(|it| format!(" with {it}")).unwrap_or_default();
    let mut lines =
        vec![format!("{} ({}) will be reinstalled{machine}{identity}:", plan.name, plan.node.role)];
    lines.extend(plan.node.steps.iter().zip(1..).map(|(step, number)| format!("  {number}. {step}")));
    lines.push(match &plan.disk {
        TargetDisk::Unknown => {
            "Everything on its disk is lost (its model, serial number and size are not known).".into()
        }
        TargetDisk::Installed { description } => format!("Everything on its disk {description} is lost."),
        TargetDisk::Chosen { disk, is_confirmed } => {
            match (&disk.description, disk.data.as_ref().map(|it| it.join(", "))) {
                (disk, None) => format!("It is installed on the empty disk {disk}."),
                (disk, Some(data)) if *is_confirmed => {
                    format!("Everything on the disk {disk} is lost: {data}.")
                }
                (disk, Some(data)) => {
                    format!("The install will wait, because the disk {disk} has other data: {data}.")
                }
            }
        }
        TargetDisk::Undecided { why, .. } => format!("The install will wait for a disk: {why}."),
    });
    lines.extend(plan.node.data_disks.iter().map(|disk| format!("The data disk {disk} is not erased.")));
    if plan.hardware.macs.is_some() {
        lines.push(
            "The old machine's disk still holds cluster secrets: erase it before it boots again.".into(),
        );
    }
    lines.iter().map(|line| print::clean(line) + "\n").collect()
}
