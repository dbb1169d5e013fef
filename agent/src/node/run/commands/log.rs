//! Accepts each signed command of the provisioner once.
//!
//! The number of a command is saved before it runs, so no command runs twice. If the disk refuses that, the number
//! stays in memory, which is enough for a command that is valid only in this boot. A result or a refusal is reported
//! until the provisioner stops sending the command.

use crate::node::k3s::gate::local::LocalState;
use crate::state::{Numbers, Root, SEEN, StateError};
use muster_protocol::grant::{Action, Command, CommandResult};
use muster_protocol::hint::{Hinted, in_one_line};
use muster_protocol::ids::{InstanceId, NodeName, Number};
use muster_protocol::keys::Fingerprint;
use muster_protocol::signed::{Recipient, Signed, SignedBy, Trust, Verified, VerifyError};
use muster_protocol::wire;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum length of the text in a result.
const MAX_TEXT: usize = 2048;

/// The running commands, and the results that are still reported.
#[derive(Debug, Clone, Default)]
pub struct CommandLog {
    running: Option<Number>,
    /// Drains take minutes, so they run beside all other commands.
    drains: BTreeSet<Number>,
    results: BTreeMap<Number, CommandResult>,
    /// Why the newest command was not run, until the status has taken that over.
    pub(super) refusal: Option<Hinted>,
}

/// When a command arrives.
#[derive(Debug, Clone, Copy)]
pub struct Arrival {
    pub boot: InstanceId,
    /// The provisioner's Unix time, if it is known.
    pub unix_s: Option<u64>,
}

/// What to do with a received command.
#[derive(Debug, PartialEq, Eq)]
enum CommandCheck {
    Run(Verified<Command>),
    /// It is running, or its result is being reported.
    Known,
    /// It, or a newer one, may have started before this service restarted. Its result is unknown.
    Unknown(Number),
    Expired(Number),
    Refused(VerifyError),
}

impl CommandLog {
    /// Verifies a command and decides what to do with it.
    fn check(
        &self,
        signed: &Signed<Command>,
        trust: &Trust,
        numbers: &Numbers,
        me: (&NodeName, Fingerprint),
        arrival: Arrival,
    ) -> CommandCheck {
        let to = Recipient { me: Some(me), delegation: numbers.delegation, ..Recipient::default() };
        let verified = match signed.verify(SignedBy::Online(trust), &to) {
            Ok(verified) => verified,
            Err(refused) => return CommandCheck::Refused(refused),
        };
        let Command { fence, boot, expires_at, .. } = *verified.get();
        if self.running == Some(fence) || self.drains.contains(&fence) || self.results.contains_key(&fence) {
            return CommandCheck::Known;
        }
        if numbers.command.is_some_and(|last| fence <= last.number)
            || boot.is_some_and(|it| it != arrival.boot)
        {
            CommandCheck::Unknown(fence)
        } else if arrival.unix_s.is_some_and(|now| now > expires_at) {
            CommandCheck::Expired(fence)
        } else {
            CommandCheck::Run(verified)
        }
    }

    /// Begins the oldest new command of a reply, unless it must wait for a running one. The provisioner sends the
    /// others again.
    pub(super) fn next(
        &mut self,
        root: &Root,
        local: &LocalState,
        sent: &[Signed<Command>],
        arrival: Arrival,
    ) -> Result<Option<Command>, StateError> {
        let Some(command) = self.choose(&root.numbers()?, local, sent, arrival) else { return Ok(None) };
        if let Err(error) = self.begin(root, &command) {
            let why = format!("it cannot record the command: {}", in_one_line(&error, None));
            let hint = "upgrade muster on the provisioner; up to 0.4.0, its commands need a writable disk";
            let hint = command.get().boot.is_none().then(|| hint.into());
            self.refuse(command.get().fence, Hinted { message: why, hint });
            return Ok(None);
        }
        Ok(Some(command.into_inner()))
    }

    /// The decision of [`Self::next`].
    pub fn choose(
        &mut self,
        numbers: &Numbers,
        local: &LocalState,
        sent: &[Signed<Command>],
        arrival: Arrival,
    ) -> Option<Verified<Command>> {
        let me = (&local.manifest.get().node, local.key.public().fingerprint());
        let mut new = Vec::new();
        for signed in sent {
            match self.check(signed, &local.trust, numbers, me, arrival) {
                CommandCheck::Run(command) => new.push(command),
                CommandCheck::Known => {}
                CommandCheck::Unknown(fence) => {
                    let why = "the agent restarted while this command was running, so its result is unknown";
                    self.finished(fence, Err(anyhow::anyhow!(why)));
                }
                CommandCheck::Expired(fence) => {
                    let hint =
                        "repeat it; if that fails too, correct the clock of the provisioner or of the node";
                    self.refuse(fence, Hinted::new("the command has expired", hint));
                }
                CommandCheck::Refused(why) => tracing::warn!(%why, "ignoring an invalid command"),
            }
        }
        let oldest = new.into_iter().min_by_key(|command| command.get().fence);
        oldest.filter(|command| is_drain(command) || self.running.is_none())
    }

    /// Saves that this command starts now.
    fn begin(&mut self, root: &Root, command: &Verified<Command>) -> Result<(), StateError> {
        let numbers = root.numbers()?;
        let delegation = numbers.delegation.max(command.delegation());
        let numbers = Numbers { command: command.accepted(), delegation, ..numbers };
        match command.get().boot {
            Some(_) => root.write_or_remember(SEEN, &wire::encode(&numbers))?,
            None => root.save(SEEN, &numbers)?,
        }
        self.note_running(command);
        Ok(())
    }

    fn refuse(&mut self, fence: Number, why: Hinted) {
        self.finished(fence, Err(anyhow::anyhow!(why.clone().one_line())));
        self.refusal =
            Some(Hinted { message: format!("it has refused a command, because {}", why.message), ..why });
    }

    pub fn note_running(&mut self, command: &Verified<Command>) {
        match is_drain(command) {
            true => drop(self.drains.insert(command.get().fence)),
            false => self.running = Some(command.get().fence),
        }
    }

    pub fn finished(&mut self, fence: Number, outcome: anyhow::Result<String>) {
        self.running = self.running.filter(|running| *running != fence);
        self.drains.remove(&fence);
        self.results.insert(fence, result(fence, outcome));
    }

    pub fn is_busy(&self) -> bool {
        self.running.is_some() || !self.drains.is_empty()
    }

    pub fn results(&self) -> Vec<CommandResult> {
        self.results.values().cloned().collect()
    }

    /// Forgets reported results of commands that the provisioner no longer sends.
    pub fn forget_reported(&mut self, reported: &[CommandResult], still_sent: &[Number]) {
        for result in reported {
            if !still_sent.contains(&result.fence) {
                self.results.remove(&result.fence);
            }
        }
    }
}

fn is_drain(command: &Verified<Command>) -> bool {
    matches!(command.get().action, Action::Drain { .. })
}

/// The fences of the valid commands among these.
pub fn fences(sent: &[Signed<Command>], trust: &Trust) -> Vec<Number> {
    let verified =
        sent.iter().flat_map(|signed| signed.verify(SignedBy::Online(trust), &Recipient::default()));
    verified.map(|command| command.get().fence).collect()
}

/// The outcome as text for the provisioner: an error with its causes. `Error::msg` at a step leaves its
/// causes out. Keep these texts as they are, because provisioners look for words in some of them.
pub(super) fn result(fence: Number, outcome: anyhow::Result<String>) -> CommandResult {
    CommandResult { fence, outcome: outcome.map(cut).map_err(|error| cut(format!("{error:#}")).into()) }
}

pub(super) fn cut(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(MAX_TEXT));
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, node, scratch};

    fn command(n: u64) -> Command {
        Command {
            fence: Cluster::number(n),
            node: Cluster::name(1),
            key: Cluster::new().node(1).public().fingerprint(),
            action: Action::Snapshot { name: "before-join".into() },
            expires_at: 1_000,
            boot: None,
        }
    }

    fn at(unix_s: u64) -> Arrival {
        Arrival { boot: crate::testing::a_boot().boot, unix_s: Some(unix_s) }
    }

    fn check(command_log: &CommandLog, root: &Root, command: &Command, now: u64) -> CommandCheck {
        let cluster = Cluster::new();
        let numbers = root.numbers().unwrap();
        let name = Cluster::name(1);
        let me = (&name, cluster.node(1).public().fingerprint());
        command_log.check(&cluster.sign(command), &cluster.trust, &numbers, me, at(now))
    }

    #[test]
    fn a_command_runs_once_and_is_told_until_it_is_not_asked_again() {
        let root = scratch();
        let mut command_log = CommandLog::default();
        let CommandCheck::Run(verified) = check(&command_log, &root, &command(5), 10) else {
            panic!("should run")
        };
        command_log.begin(&root, &verified).unwrap();
        assert_eq!(check(&command_log, &root, &command(5), 10), CommandCheck::Known);
        command_log.finished(Cluster::number(5), Ok("done".into()));
        assert_eq!(check(&command_log, &root, &command(5), 10), CommandCheck::Known);
        let told = command_log.results();
        let cluster = Cluster::new();
        command_log.forget_reported(&told, &fences(&[cluster.sign(&command(5))], &cluster.trust));
        assert_eq!(command_log.results(), told);
        command_log.forget_reported(&told, &[]);
        assert!(command_log.results().is_empty());
    }

    #[test]
    fn a_begun_command_is_not_run_again_by_a_new_process() {
        let root = scratch();
        let mut command_log = CommandLog::default();
        let CommandCheck::Run(verified) = check(&command_log, &root, &command(5), 10) else {
            panic!("should run")
        };
        command_log.begin(&root, &verified).unwrap();
        let after_crash = CommandLog::default();
        assert_eq!(check(&after_crash, &root, &command(5), 10), CommandCheck::Unknown(Cluster::number(5)));
        assert_eq!(check(&after_crash, &root, &command(4), 10), CommandCheck::Unknown(Cluster::number(4)));
        assert!(matches!(check(&after_crash, &root, &command(6), 10), CommandCheck::Run(_)));
    }

    #[test]
    fn the_oldest_new_command_runs_first_and_one_at_a_time() {
        let cluster = Cluster::new();
        let root = node(&cluster, 1);
        let local = LocalState::read(&root).unwrap();
        let sent = [6, 5].map(|n| cluster.sign(&command(n)));
        let mut command_log = CommandLog::default();
        let mut next = |finished: Option<u64>| {
            finished.into_iter().for_each(|n| command_log.finished(Cluster::number(n), Ok("done".into())));
            command_log.next(&root, &local, &sent, at(10)).unwrap().map(|command| command.fence.n)
        };
        assert_eq!([next(None), next(None)], [Some(5), None], "the second one waits");
        assert_eq!([next(Some(5)), next(Some(6))], [Some(6), None], "each runs once");
    }

    #[test]
    fn a_drain_neither_blocks_nor_waits_for_another_command() {
        let cluster = Cluster::new();
        let root = node(&cluster, 1);
        let local = LocalState::read(&root).unwrap();
        let drain = |n| Command {
            action: Action::Drain { node: Cluster::name(2), force: false, skips_stuck_pods: false },
            ..command(n)
        };
        let sent = [drain(5), command(6), drain(7), command(8)].map(|command| cluster.sign(&command));
        let mut log = CommandLog::default();
        let mut next = || log.next(&root, &local, &sent, at(10)).unwrap().map(|command| command.fence.n);
        assert_eq!([next(), next(), next(), next()], [Some(5), Some(6), Some(7), None]);
        assert!(log.results().is_empty());
    }

    #[test]
    fn an_expired_or_foreign_command_is_refused() {
        let root = scratch();
        let command_log = CommandLog::default();
        assert!(matches!(check(&command_log, &root, &command(5), 1_001), CommandCheck::Expired(_)));
        let other = Command { node: Cluster::name(2), ..command(5) };
        assert!(matches!(
            check(&command_log, &root, &other, 10),
            CommandCheck::Refused(VerifyError::OtherNode { .. })
        ));
    }
}
