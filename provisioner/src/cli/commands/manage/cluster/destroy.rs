//! `muster cluster destroy`. The provisioner does the work, so this command can be interrupted and run again.

use crate::api::routes;
use crate::api::teardown::{
    TeardownMachine, TeardownPlan, TeardownRequest, TeardownState, TeardownTarget, TeardownWork,
};
use crate::cli::clients::credential;
use crate::cli::clients::provisioner::{Client, REQUEST_TIMEOUT};
use crate::cli::clock::pause;
use crate::cli::operations::pod_data::{Loss, PodFacts};
use crate::cli::operations::progress::{self, AWAY};
use crate::cli::operations::remove_node::THOROUGHNESS;
use crate::cli::options::{Common, duration};
use crate::cli::terminal::confirm::{Confirm, confirm_by_name};
use crate::cli::terminal::consent::{Terms, confirm_current};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::store::dissolution::{archive_path, is_dissolved, resume_dissolution};
use crate::store::keys::read_trust;
use crate::store::state_dir::{self, StateDir};
use clap::Args;
use muster_protocol::ids::NodeName;
use muster_protocol::signed::Trust;
use std::collections::BTreeMap;
use std::ops::ControlFlow::{Break, Continue};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// How long the service may take to end and to clear its directory.
const CLEAR_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Args)]
pub(crate) struct DestroyArgs {
    #[command(flatten)]
    confirm: Confirm,
    /// Not enough for this command: scripts need --confirm
    #[arg(short, long)]
    yes: bool,
    /// Finish without the machines that are unreachable or fail; their disks keep the cluster's secrets
    #[arg(long)]
    abandon: bool,
    /// Stop a teardown; only the machines that have not begun keep their data
    #[arg(long, conflicts_with_all = ["abandon", "confirm"])]
    cancel: bool,
    /// Stop waiting after this time; the teardown continues
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration::parse_wait)]
    timeout: u64,
}

pub(super) fn run(common: &Common, args: &DestroyArgs) -> Result<(), Failure> {
    let state = StateDir::new(&common.state);
    resume_dissolution(&state)?;
    let mut client = Client::new(common)?;
    let trust = client.credential().trust.clone();
    if args.cancel {
        return cancel_teardown(&mut client);
    }
    if !is_dissolved(&state, trust.cluster) {
        let is_local = read_trust(&state.trust()).is_ok_and(|own| own.cluster == trust.cluster);
        let plan = confirm_teardown(&mut client, &trust.cluster_name, args)?;
        let plan = follow_teardown(&mut client, plan, args.timeout)?;
        finish_teardown(&mut client, &plan, args.abandon)?;
        if is_local {
            wait_until_cleared(&state, &trust)?;
        }
    }
    tidy_this_host(&state, &trust)
}

fn confirm_teardown(client: &mut Client, name: &str, args: &DestroyArgs) -> Result<TeardownPlan, Failure> {
    let needs_answer =
        |it: &TeardownMachine| matches!(it.state, TeardownState::Unconfirmed | TeardownState::Failed);
    let gather = || {
        let plan = client.get_unless_too_old(routes::TEARDOWN, "destroy a cluster")?;
        let mut terms = describe_teardown(name, &plan, args.abandon);
        let nodes: Vec<NodeName> =
            plan.machines.iter().filter(|it| needs_answer(it)).map(|it| it.target.node.clone()).collect();
        if !nodes.is_empty() {
            terms.append(PodFacts::gather(client, &nodes)?.terms_of_teardown(|node| {
                let is_adopted = plan
                    .machines
                    .iter()
                    .any(|it| it.target.node == *node && it.target.work == TeardownWork::Restore);
                if is_adopted { Loss::Returned } else { Loss::Erased }
            }));
        }
        Ok((plan, terms))
    };
    let plan = confirm_current(gather, |plan, terms| {
        terms.print();
        if args.yes && !args.confirm.is_given() {
            return Err(Code::Usage.because("--yes does not destroy a cluster\nhint: --confirm CLUSTER does"));
        }
        let has_new_partitions =
            |it: &TeardownMachine| needs_answer(it) && !list_partitions(&it.target).is_empty();
        if args.confirm.is_given() && plan.machines.iter().any(has_new_partitions) {
            return Err(Code::Usage.because(
                "--confirm erases no partition that Muster did not create\nhint: save its data, then run this in a terminal, without --confirm",
            ));
        }
        confirm_by_name(name, &args.confirm)
    })?;
    client.call(
        routes::TEAR_DOWN,
        &TeardownRequest::Confirm { cluster: name.into(), targets: plan.list_targets() },
    )
}

fn describe_teardown(name: &str, plan: &TeardownPlan, abandon: bool) -> Terms {
    let mut terms = Terms::default();
    terms.state(&format!(
        "The cluster {name} will be destroyed. All workloads stop at once. Kubernetes' objects and Secrets are lost,\n\
         and so are the snapshots and backups on the nodes and the provisioner, and all operators' access."
    ));
    for TeardownMachine { target, state, detail } in &plan.machines {
        terms.pin(target);
        let fate = match &target.work {
            _ if *state == TeardownState::Done => "done".into(),
            TeardownWork::Erase(erase) => format!("erases its disk {}, and powers off", erase.disk),
            TeardownWork::Restore => "keeps its OS; k3s, its data and the agent are deleted".into(),
            TeardownWork::Impossible { disk, .. } => format!("{disk} cannot be erased"),
        };
        terms.explain(&print::clean(&format!("  {}: {fate}", target.node)));
        if *state != TeardownState::Done {
            let partitions = list_partitions(target).iter().map(|it| format!("this includes the {it}"));
            for line in partitions.chain((!detail.is_empty()).then(|| detail.clone())) {
                terms.explain(&print::clean(&format!("    {line}")));
            }
        }
    }
    terms.explain(THOROUGHNESS);
    terms.explain(&format_list("These data disks keep their data:", &plan.data_disks));
    terms.state(&format_list(
        "These disks of earlier installs are not erased, and may keep secrets:",
        &plan.former_disks,
    ));
    if !plan.former_disks.is_empty() && plan.phase.is_none() {
        terms.explain("Such a machine takes its old address whenever it starts. To prevent that, turn it on before you destroy \
            the cluster, and run the `muster node erase` that muster status then shows.");
    }
    terms.explain("Muster cannot list clones of a node, or machines that a restored backup has missed. Erase those yourself.");
    if abandon {
        terms.explain("Machines that are unreachable or fail are abandoned with the cluster's secrets.");
    }
    terms
}

fn list_partitions(target: &TeardownTarget) -> &[String] {
    match &target.work {
        TeardownWork::Erase(erase) => &erase.disk.changed_partitions,
        TeardownWork::Restore | TeardownWork::Impossible { .. } => &[],
    }
}

/// Empty if there are no items.
fn format_list(heading: &str, items: &[String]) -> String {
    let lines: String = items.iter().flat_map(|item| ["\n  ".into(), print::clean(item)]).collect();
    if lines.is_empty() { lines } else { format!("{heading}{lines}") }
}

/// Returns the plan once no machine is working any more.
fn follow_teardown(
    client: &mut Client,
    mut plan: TeardownPlan,
    timeout_s: u64,
) -> Result<TeardownPlan, Failure> {
    let continues =
        "the teardown continues\nhint: muster cluster destroy completes it; its option --cancel stops it";
    let mut shown = BTreeMap::new();
    progress::wait(timeout_s, continues, || {
        plan = match client.call_within(&routes::TEARDOWN, &(), REQUEST_TIMEOUT) {
            Err(failure) if failure.is_transient() => return Ok(Continue(AWAY.into())),
            reply => reply?,
        };
        if plan.phase.is_none() {
            return Err(
                Code::Failed.because("the teardown was cancelled\nhint: muster cluster status shows by whom")
            );
        }
        for TeardownMachine { target, detail, .. } in &plan.machines {
            if shown.insert(target.key, detail.clone()).as_ref() != Some(detail) {
                print::note(&print::clean(&format!("{}: {detail}", target.node)));
            }
        }
        let total = plan.machines.len();
        let line = format!("machines done: {} of {total}", total - plan.list_unfinished().count());
        let is_working = plan.machines.iter().any(|machine| machine.state == TeardownState::Working);
        Ok(if is_working { Continue(line) } else { Break(line) })
    })?;
    Ok(plan)
}

fn finish_teardown(client: &mut Client, plan: &TeardownPlan, abandon: bool) -> Result<(), Failure> {
    let left: Vec<String> =
        plan.list_unfinished().map(|it| format!("{}: {}", it.target.node, it.detail)).collect();
    if !left.is_empty() && !abandon {
        return Err(Code::Findings.because(format!(
            "{}\nhint: power them on or restart them, and run muster cluster destroy again; --abandon finishes without them",
            format_list("these machines are not done, so the provisioner keeps the cluster's keys:", &left)
        )));
    }
    let describe_secrets = |TeardownMachine { target, .. }: &TeardownMachine| match &target.work {
        TeardownWork::Erase(erase) => format!("{}: disk {}", target.node, erase.disk),
        TeardownWork::Restore => {
            format!("{}: the disk with /var; run `muster-agent leave` there", target.node)
        }
        TeardownWork::Impossible { disk, .. } => format!("{}: {disk}", target.node),
    };
    let disks: Vec<String> = plan.list_unfinished().map(describe_secrets).collect();
    print::notes(&format_list(
        "Abandoning these disks, which keep the cluster's secrets until you erase them:",
        &disks,
    ));
    let abandoned = plan.list_unfinished().map(|machine| machine.target.key).collect();
    client.call(routes::TEAR_DOWN, &TeardownRequest::Finish { abandoned }).map(drop)
}

fn wait_until_cleared(state: &StateDir, trust: &Trust) -> Result<(), Failure> {
    let began = Instant::now();
    while !is_dissolved(state, trust.cluster) {
        if began.elapsed() > CLEAR_TIMEOUT {
            return Err(Code::TimedOut.because(
                "the provisioner has not cleared its state directory\nhint: restart `muster serve`, and run muster cluster destroy again",
            ));
        }
        pause();
        resume_dissolution(state)?;
    }
    Ok(())
}

fn tidy_this_host(state: &StateDir, trust: &Trust) -> Result<(), Failure> {
    let name = &trust.cluster_name;
    let archive = archive_path(state, trust.cluster);
    let is_empty_now = archive.exists() && !state.trust().exists();
    if is_empty_now
        && state.path() == Path::new(state_dir::DEFAULT)
        && Path::new("/run/systemd/system").is_dir()
    {
        // Without a cluster, the service would fail at every boot. `muster up` enables it again.
        let _without_unit = Command::new("systemctl").args(["disable", "--now", "muster.service"]).output();
    }
    credential::delete(name)?;
    print::note(&format!("The cluster {name} is destroyed, and its provisioner stops."));
    if !archive.exists() {
        print::note(&format!(
            "A recovery key on the provisioner moves to destroyed-{} in its state directory.",
            trust.cluster
        ));
    } else if archive.join("recovery.key").exists() {
        print::note(&format!("Its recovery key is kept in {}.", archive.display()));
    }
    print::note(
        "cluster.toml and your kubeconfig stay. For a new cluster, run `muster up`, and boot the machines from the network.",
    );
    Ok(())
}

fn cancel_teardown(client: &mut Client) -> Result<(), Failure> {
    let plan = client.call(routes::TEAR_DOWN, &TeardownRequest::Cancel)?;
    let states = plan.machines.iter().filter(|it| !it.detail.is_empty());
    let states: Vec<String> = states.map(|it| format!("{}: {}", it.target.node, it.detail)).collect();
    print::notes(&format_list("The machines had come this far:", &states));
    print::note(
        "The teardown is cancelled. An erase or uninstall that has begun cannot be undone.\n\
         muster status shows what is left, and how to replace the lost nodes.",
    );
    Ok(())
}
