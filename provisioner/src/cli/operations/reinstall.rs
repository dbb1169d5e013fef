//! Reinstalls a node: on its disk, on another disk or machine, or with the name, role and address in `cluster.toml`.
//!
//! [`prepare_reinstall`] asks all questions and changes nothing. After an interruption, the same steps do the rest.

/// Asks which disk to install on, and whether to erase it.
mod disk_questions;

use super::apply_file::{describe_harm, print_edits};
use super::discovery_window::recall_machines;
use super::image_build::gpu_drivers::warn_of_missing_driver;
use super::node_change::{describe_pod_data, pin_install};
use crate::api::apply::{Compare, Edit};
use crate::api::node::NodeAction;
use crate::api::reinstall::{DueReinstall, Reinstall, ReinstallPlan, TargetDisk};
use crate::api::routes;
use crate::api::status::ClusterStatus;
use crate::cli::clients::provisioner::Client;
use crate::cli::options::Common;
use crate::cli::terminal::consent::{HAS_CHANGED, Terms, confirm_current};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::cli::terminal::prompt_time::time_at_prompts;
use crate::config;
use crate::config::edit::{Draft, set_hardware};
use muster_protocol::ids::{Mac, NodeName};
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

/// A reinstall that the operator has confirmed.
pub(crate) struct PreparedReinstall {
    plan: ReinstallPlan,
    request: Reinstall,
    /// The operator's file with the new hardware.
    draft: Option<Draft>,
}

/// Asks about the disk, and prints what will happen and what will be lost. `confirm` then asks the last question.
pub(crate) fn prepare_reinstall(
    common: &Common,
    client: &mut Client,
    options: &ReinstallOptions,
    confirm: impl Fn() -> Result<(), Failure>,
) -> Result<PreparedReinstall, Failure> {
    let mut request = Reinstall {
        key: options.key,
        disk: options.disk.clone(),
        wipe: options.wipe,
        force: options.force,
        dry_run: true,
        ..Reinstall::default()
    };
    warn_of_missing_driver(client, &options.name)?;
    let discovered = client.get(routes::DISCOVERED)?.into_iter().find(|found| Some(found.key) == options.key);
    let macs = discovered.filter(|_| !options.yes).map(|found| found.macs);
    let gather = || {
        request.text = read_valid_file(common);
        let plan = choose_disk(client, options, macs.as_deref(), &mut request)?;
        describe_terms(common, client, plan, request.clone())
    };
    confirm_current(gather, |PreparedReinstall { plan, .. }, terms| {
        terms.print();
        if let Some(config) = plan.config.as_ref().filter(|config| !config.edits.is_empty()) {
            print::note("These changes of cluster.toml are applied with it:");
            print_edits(&config.edits)?;
        }
        if plan.is_repeated { Ok(()) } else { confirm() }
    })
}

/// Adds the operator's answers to `request`, and asks again for those that no longer fit. `macs` are those of a
/// discovered machine that takes over, which leaves when its window closes.
fn choose_disk(
    client: &mut Client,
    options: &ReinstallOptions,
    macs: Option<&[Mac]>,
    request: &mut Reinstall,
) -> Result<ReinstallPlan, Failure> {
    let mut may_start_over = true;
    loop {
        let refusal = match client.call(routes::REINSTALL.at(&options.name), request) {
            Ok(plan) if disk_questions::answer_next(&plan, request, options.yes)? => continue,
            Err(refusal) if !refusal.is_transient() && !time_at_prompts().is_zero() => refusal,
            result => return result,
        };
        if let Some(macs) = macs
            && client.get(routes::DISCOVERED)?.iter().all(|found| Some(found.key) != request.key)
        {
            request.key =
                Some(recall_machines(client, &[(&options.name, macs)])?.pop().ok_or(refusal)?.1.key);
            continue;
        }
        let unanswered = Reinstall { disk: options.disk.clone(), wipe: options.wipe, ..request.clone() };
        let has_answers = (&request.disk, request.wipe) != (&unanswered.disk, unanswered.wipe);
        if !has_answers || !std::mem::take(&mut may_start_over) {
            return Err(refusal);
        }
        print::note(HAS_CHANGED);
        *request = unanswered;
    }
}

fn describe_terms(
    common: &Common,
    client: &mut Client,
    mut plan: ReinstallPlan,
    mut request: Reinstall,
) -> Result<(PreparedReinstall, Terms), Failure> {
    let draft = (!plan.hardware.is_empty()).then(|| draft_hardware(common, client, &plan)).transpose()?;
    request.base = plan.config.as_ref().map(|config| config.base);
    let mut terms = pin_install(client, &plan.name)?;
    if plan.is_repeated {
        terms.state(&format!("{} is already being installed", plan.name));
    } else {
        terms.state(&describe_reinstall(&plan));
        terms.append(describe_pod_data(client, &plan.name, NodeAction::Reinstall, &plan.node)?);
    }
    if let Some(config) = &mut plan.config {
        config.edits.retain(|edit| edit.key != Edit::IDENTITY || edit.machine.as_ref() != Some(&plan.name));
        terms.append(describe_harm(client, config, false)?);
    }
    Ok((PreparedReinstall { plan, request, draft }, terms))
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
            "The old machine's disk still holds cluster secrets: muster node erase removes them later."
                .into(),
        );
    }
    lines.iter().map(|line| print::clean(line) + "\n").collect()
}
