//! Draws the steps of a run. Each run uses only some kinds of steps, so that these meet each other often.

use super::Site;
use super::faults::Fault;
use super::owner::edits::{EDITS, Harm};
use super::owner::requests::Request;
use super::random::Random;
use muster::api::node::NodeAction;
use muster::api::rollout::RolloutAction;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Wait(u64),
    /// Until Muster has done so many further things, but at most two minutes. Then the next step hits a short phase.
    AwaitProgress(u64),
    PassDays(u64),
    Ask(Request),
    Suffer(Fault),
}

/// Every kind of step with its weight, in groups. A run has each group with the given chance, in percent.
pub(crate) fn list_steps(random: &mut Random, at: usize) -> Vec<(u64, Vec<(u64, Step)>)> {
    use Fault::*;
    use Request::*;
    let asks = |list: &[(u64, Request)]| list.iter().map(|(weight, it)| (*weight, Step::Ask(*it))).collect();
    let faults =
        |list: &[(u64, Fault)]| list.iter().map(|(weight, it)| (*weight, Step::Suffer(*it))).collect();
    let (node, coin, other) = (|action| Node(action, at), random.once_in(2), random.below(7) as usize);
    let edit = Edit { key: random.pick(EDITS).0, place: at, removes: random.once_in(5) };
    vec![
        (100, faults(&[(4, EndAll)])),
        (80, asks(&[(3, node(NodeAction::Cancel)), (1, Unlock)])),
        (50, asks(&[(4, Reinstall(at)), (1, node(NodeAction::Reinstall))])),
        (30, asks(&[(2, node(NodeAction::Remove)), (1, RemoveAndErase(at)), (1, DeleteLastEntry)])),
        (
            50,
            asks(&[
                (3, node(NodeAction::Reboot)),
                (2, node(NodeAction::CutPower)),
                (1, node(NodeAction::Defragment)),
            ]),
        ),
        (
            15,
            asks(&[
                (2, node(NodeAction::Drain)),
                (1, node(NodeAction::Uncordon)),
                (1, StopCluster),
                (1, DismissRestarts),
                (1, Adopt(at)),
            ]),
        ),
        (35, asks(&[(4, NewPc(at)), (1, DeclareNewPc(at)), (1, EraseRetired)])),
        (
            15,
            asks(&[
                (2, AddWorker { has_data: coin }),
                (1, Install(at)),
                (1, Approve(at)),
                (1, AcceptDisk(at)),
                (1, OpenWindows),
                (1, CloseWindows),
                (1, DismissPc),
            ]),
        ),
        (
            30,
            asks(&[
                (1, Rollout(RolloutAction::Pause)),
                (2, Rollout(RolloutAction::Resume)),
                (1, Rollout(RolloutAction::Retry)),
            ]),
        ),
        (40, asks(&[(2, Upgrade), (2, UpgradeWithOption)])),
        (35, asks(&[(3, UpdateOs { is_bad: coin }), (1, RetryOsUpdate), (2, node(NodeAction::Rollback))])),
        (50, asks(&[(3, AddArgument), (1, AddModule)])),
        (45, asks(&[(4, AddFatal(random.pick(Harm::ALL))), (1, DeleteFatalValues)])),
        (30, asks(&[(5, edit), (2, NewGateway)])),
        (25, asks(&[(2, Rename(at)), (1, NewAddress(at)), (1, SwapRoles(at, other)), (2, Grow)])),
        (10, asks(&[(1, Without(at)), (1, Abandon(at)), (1, Recovered(at)), (1, Thaw), (1, RestoreCluster)])),
        (12, asks(&[(3, SaveBackup), (2, RestoreProvisioner), (1, PutStoreBack)])),
        (20, asks(&[(4, EditManifests { is_refused: other == 0 })])),
        (15, asks(&[(3, AddOperator { is_reader: coin }), (3, RemoveOperator)])),
        (8, asks(&[(2, Destroy), (3, CancelDestroy), (1, FinishDestroy)])),
        (40, asks(&[(3, FollowHints)])),
        (60, faults(&[(4, PowerOff(at)), (1, PowerOn(other)), (1, PowerCycle(at))])),
        (30, faults(&[(2, Blackout { switch_s: random.pick(&[0, 30, 240, 600]), has_links: coin })])),
        (45, faults(&[(1, KillK3s(at)), (1, HangKubelet(at)), (2, FailProbe(other)), (1, FlakyProbes)])),
        (25, faults(&[(1, LoseReply(at)), (2, LossyNetwork)])),
        (
            30,
            faults(&[
                (2, CutFromPeers(at)),
                (2, CutFromProvisioner(at)),
                (1, Split(random.any() as u8)),
                (1, MovePorts),
            ]),
        ),
        (40, faults(&[(3, SlowStops { seconds: random.below(45) })])),
        (20, faults(&[(1, DeadDisk(at)), (1, DeadMachine(at))])),
        (12, faults(&[(1, MoveDisk(at)), (1, CloneWorker(at)), (2, RewindVm { at, hangs: coin })])),
        (
            10,
            faults(&[
                (2, WrongClock { at, offset_s: random.pick(&[-86_400 * 400, -5, 20, 86_400 * 30]) }),
                (1, ProvisionerLosesClock),
            ]),
        ),
        (40, faults(&[(1, KillProvisioner), (1, CrashProvisioner), (2, RestartProvisioner)])),
        (10, vec![(2, Step::PassDays(random.pick(&[1, 30, 200, 400])))]),
    ]
}

/// So many requests and faults, with waits between them.
pub(crate) fn draw_steps(seed: u64, places: usize, count: usize) -> Vec<Step> {
    let random = &mut Random::new(seed);
    let is_used: Vec<bool> =
        list_steps(random, 0).iter().map(|(chance, _)| random.below(100) < *chance).collect();
    let (mut steps, mut at) = (Vec::new(), 0);
    while steps.len() < 2 * count {
        // Steps meet more often if they are about the same node.
        at = if random.once_in(2) { at } else { random.below(places as u64 + 1) as usize };
        let used = list_steps(random, at).into_iter().zip(&is_used).filter(|(_, is_used)| **is_used);
        let menu: Vec<Step> = used
            .flat_map(|((_, group), _)| group)
            .flat_map(|(weight, step)| (0..weight).map(move |_| step))
            .collect();
        let repeated = steps.iter().rev().nth(1).copied().filter(|_| random.once_in(15));
        steps.push(repeated.unwrap_or_else(|| random.pick(&menu)));
        // The owner has second thoughts at some point of the operation.
        if matches!(steps.last(), Some(Step::Ask(_))) && steps.len() + 1 < 2 * count && random.once_in(8) {
            steps.extend([
                Step::AwaitProgress(1 + random.below(14)),
                Step::Ask(Request::Node(NodeAction::Cancel, at)),
            ]);
        }
        if steps.last() == Some(&Step::Ask(Request::Destroy)) && random.once_in(2) {
            steps.extend([Step::Wait(random.below(12)), Step::Ask(Request::CancelDestroy)]);
        }
        let longest = random.pick(&[1, 8, 8, 40, 40, 220]);
        steps.push(if random.once_in(4) {
            Step::AwaitProgress(1 + random.below(10))
        } else {
            Step::Wait(random.below(longest))
        });
    }
    steps
}

/// The same steps with other timing, and with a few random ones between them.
pub(crate) fn vary_steps(seed: u64, places: usize, steps: &[Step]) -> Vec<Step> {
    const ADDED: usize = 3;
    // Each list of steps gets other additions from the same seed.
    let seed = format!("{steps:?}").bytes().fold(seed, |sum, byte| Random::new(sum ^ u64::from(byte)).any());
    let random = &mut Random::new(seed);
    let mut varied = steps.to_vec();
    for step in &mut varied {
        if let Step::Wait(length) | Step::AwaitProgress(length) = step
            && random.once_in(4)
        {
            *length = 1 + random.below(2 * *length);
        }
    }
    for _ in 0..ADDED {
        // An earlier step often keeps the run from the state in which the fault was.
        let at = if random.once_in(2) { varied.len() } else { random.below(varied.len() as u64) as usize };
        varied.splice(at..at, draw_steps(random.any(), places, 1));
    }
    varied
}

impl Site {
    pub(super) fn is_over(&self) -> bool {
        self.witness.violation.is_some() || self.owner.has_destroyed_cluster
    }

    pub(crate) fn take(&mut self, step: Step) {
        if !self.is_over() {
            self.apply_lost_file_if_due();
        }
        match step {
            _ if self.is_over() => {}
            Step::Wait(seconds) => self.run_for(seconds),
            Step::AwaitProgress(mut left) => {
                let look = |site: &Self| {
                    (
                        site.witness.log.len(),
                        site.service.record().changes().map(|it| it.work.phase()).collect::<Vec<_>>(),
                    )
                };
                let (mut last, began) = (look(self), self.now);
                self.run_until(120, |site| {
                    left -= u64::from(std::mem::replace(&mut last, look(site)) != last);
                    left == 0 || site.turn == 0 && site.now > began + 6_000 && site.is_quiet()
                });
            }
            Step::PassDays(days) => {
                self.log(format!("{step:?}"));
                self.pass_days(days);
            }
            Step::Ask(request) => drop(self.request(request)),
            Step::Suffer(fault) => self.inject(fault),
        }
    }
}
