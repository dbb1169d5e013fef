//! Why a node waits, and why a request is refused. Decisions return these values; `Display` makes the text for people.

use super::phases::Work;
use crate::api::activity::doing;
use crate::config::checked::Topology;
use muster_protocol::agent_error::AgentError;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::manifest::Versions;
use std::fmt;
use std::net::Ipv4Addr;

/// Makes an error enum from rows `Variant(field: Type) => "message" => "hint";`. The hint is optional. Both are format
/// strings that see the fields, and may have arguments. `as` names the method of [`Hinted`] that joins them.
macro_rules! reasons {
    ($(#[$doc:meta])* $name:ident as $form:ident {$(
        $(#[$note:meta])* $variant:ident $(($($field:ident: $kind:ty),+))?
            => $message:literal $(, $argument:expr)* $(=> $hint:literal $(, $hint_argument:expr)*)?;
    )+}) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum $name {
            $($(#[$note])* $variant $(($($kind),+))?,)+
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let text = match self {
                    $(Self::$variant $(($($field),+))? => Hinted {
                        message: format!($message $(, $argument)*),
                        hint: None $(.or(Some(format!($hint $(, $hint_argument)*))))?,
                    },)+
                };
                f.write_str(&text.$form())
            }
        }

        impl std::error::Error for $name {}
    };
}

reasons! {
    /// Why a node's change does not begin or go on.
    Wait as one_line {
        // The provisioner.
        Frozen(why: String) => "{why}";
        OldStore(node: NodeName, seen: Number, given: Number)
            => "{node} has seen number {seen}, this store has given {given} at most: it is an old copy, nothing is changed";
        Command(work: Work) => "{}", work.doing();
        CommandFailed(error: AgentError) => "{}", Hinted::of_error(error).one_line().replace('\n', "; ");
        Drain(progress: String) => "{progress}";
        Locked(holder: NodeName, work: Work) => "{holder} is {}", activity(work);
        HolderNotDeclared => "it holds the lock but is no longer declared" => "muster cluster unlock";

        // etcd's member list.
        /// Most servers may be lost for good. One bad moment must never lead to this advice.
        QuorumLost => "etcd has had no quorum for five minutes"
            => "start the other servers; if they are lost for good, run muster-agent recover on one that is left";
        NoReports => "no server has reported for 5 s" => "are they on, and is the network up?";
        NoMemberList => "etcd lists no members at the moment" => "wait a minute";
        NoLeader => "etcd has no leader at the moment" => "wait a minute, and start servers that are off";
        ListsDiffer(one: NodeName, other: NodeName) => "{one} and {other} list different members";
        MemberNotStarted(id: u64) => "member {id:x} is listed but has not started";
        Learner(member: String) => "{member} is still a learner";
        MemberNotDeclared(member: String) => "{member} is listed but not declared as a server";
        LeadersDiffer => "the members name different leaders";
        LeaderNotListed => "the leader is not among the listed members";
        TooFewVoters(healthy: Vec<NodeName>, voters: usize, needed: usize)
            => "without it, {} of {voters} etcd voters would be healthy ({}), and {needed} are needed", healthy.len(), list(healthy);

        // One server.
        StaleReport(node: NodeName) => "{node} has not reported for 5 s";
        EtcdSilent(node: NodeName) => "etcd on {node} does not answer";
        EtcdUnhealthy(node: NodeName) => "etcd on {node} is not healthy";
        KnowsNoCluster(node: NodeName) => "{node} does not know its cluster yet";
        KnowsNoLeader(node: NodeName) => "{node} knows no leader";
        InOtherCluster(node: NodeName) => "{node} is in another cluster than the recorded one: nothing is changed"
            => "muster cluster recovered {node}, if muster-agent recover ran there";
        SeesOtherCluster(node: NodeName, at: Ipv4Addr) => "{node} sees another cluster at {at}: nothing is changed";
        NotTheListedVoter(node: NodeName) => "{node} does not see itself as the voter that is listed";
        NotConnected(node: NodeName, to: NodeName) => "{node} is not connected to {to} for 5 s";
        ClockUnknown(node: NodeName) => "the clock of {node} is not known yet"
            => "the provisioner vouches for no time until its own clock is synchronised, or `[provisioner] clock = \"local\"` says that it is right";
        ClockOff(node: NodeName, ms: i64) => "the clock of {node} is off by {ms} ms";

        // Init.
        MissingServers(count: usize) => "waiting for {count} more server{} in cluster.toml", if *count == 1 { "" } else { "s" }
            => "muster node add, or add a [[machine]] with role = \"server\" and run muster apply";
        NotMade(why: NotBlank) => "the cluster is not made yet: {why}";
        Initialising(first: NodeName) => "{first} is making the cluster";
        FirstIsSilent => "it is making the cluster but does not report";
        FirstDiskGone(node: NodeName) => "the disk on which {node} began the cluster is gone or was changed"
            => "muster cluster init --abandon {node}";

        // Join.
        JoinsFirst(other: NodeName) => "{other} joins first";
        NeverReported(node: NodeName, uptime_ms: u64) => "{node} has not reported since the provisioner started"
            => "{}", no_report_hint(node, *uptime_ms);
        Snapshot => "a snapshot is taken before the member list changes";
        OldMemberListed(node: NodeName, id: u64) => "an old member {id:x} of {node} is still listed";
        DiskHasSqlite => "its disk holds a SQLite cluster: back it up and remove server/db by hand";
        DiskHasForeignData => "its disk holds k3s data that muster did not make";
        DiskHasNewerFence => "its disk carries a newer fence than this provisioner gave";
        DiskInOtherCluster => "its disk is a member of another cluster";
        DiskBeganCluster => "its disk began a cluster of its own";

        // Replace and remove.
        NoApi => "no server's Kubernetes API answers";
        MayStillRun(node: NodeName) => "{node} does not report, but may still run" => "switch it off, or wait until it reports";
        NoAgreedLeader => "the servers do not agree on etcd's leader";
        Election => "etcd chooses another leader";
        RemovalSettles => "its removal settles";
        Silent(node: NodeName) => "{node} does not report";
        Restarts => "it restarts";
        NetworkBoot => "it is installed when it boots from the network";
        Installing => "it is being installed";
        InstallFailed(node: NodeName) => "its old system runs again, so the install failed"
            => "muster node explain {node}; muster node reinstall {node} tries again";
        PreparesK3s => "it is installed and prepares k3s";
        WorkerJoins => "it is installed and joins";

        // Before a disk is written.
        BeingRemoved(node: NodeName) => "{node} is being removed";
        NotLeft(node: NodeName, work: Work) => "{node} has not left the cluster yet: {}", work.doing();
        MayHaveBegun(node: NodeName) => "{node} may have begun to make the cluster on its old disk"
            => "muster cluster init --abandon {node}";
        StillListed(node: NodeName, by: NodeName) => "{by} still lists {node} as a member of etcd" => "muster node reinstall {node}";
        OnlyServer(node: NodeName) => "it is the only server, and the cluster is lost with its disk"
            => "muster cluster restore --recovery-key FILE makes it again from a snapshot; muster cluster init --abandon {node} makes a new, empty cluster";
        MembershipUnknown => "no server can say whether it is still a member of etcd"
            => "start the other servers; only if the disks of all servers are lost, muster cluster restore --recovery-key FILE";

        // Upgrade.
        Upgrade(k3s: String, why: Box<Self>) => "its upgrade to k3s {k3s} waits: {why}";
        NotAServer(node: NodeName) => "{node} is not a declared server";
        NotJoined => "it has not joined the cluster";
        SilentInUpgrade(node: NodeName) => "{node} does not report; its upgrade goes on when it does";
        Downloads(versions: Versions) => "it downloads {}", releases(versions);
        Upgraded(node: NodeName, k3s: String, why: NotBack) => "k3s {k3s} was started on {node}, and {why}" => "muster node show {node}";

        // New system.
        System(version: String, why: Box<Self>) => "its change to the system {version} waits: {why}";
        OldAgent => "its agent cannot write a system" => "muster apply --system --ssh";
        OtherOnTrial(other: NodeName) => "{other} still tries a new system";
        OnTrial => "it runs the new system, and goes back by itself unless it becomes ready";
        BrokenTrial(node: NodeName) => "etcd has no quorum, and does not start with the OS update on {node}"
            => "muster node reboot {node} rolls it back now";
        Restarted(node: NodeName, why: NotBack) => "k3s was started on {node}, and {why}" => "muster node show {node}";

        // After a recovery from quorum loss.
        RecoveryUnconfirmed(node: NodeName) => "it was made the only server" => "muster cluster recovered {node}";
        HasOldData(node: NodeName) => "it has the data from before the recovery, so k3s stays stopped" => "muster node reinstall {node}";

        // After all servers were lost.
        RestoreBegins(first: NodeName) => "{first} is to start from the snapshot first";
        RestoreOtherKey => "the snapshot's keys are encrypted for the key that it had before" => "run muster cluster restore again";
        K3sBehind(has: String, wanted: String, between: String) => "it has k3s {has}, and an upgrade to {wanted} would skip {between}"
            => "set `version` in [k3s] of cluster.toml to a release of {between}, then muster fetch and muster apply";
        K3sAhead(has: String, wanted: String) => "it keeps k3s {has}, which is newer than {wanted} of cluster.toml"
            => "raise `version` in [k3s] by one minor version at a time, each time with muster fetch and muster apply";
        OldNodes => "the Nodes of the lost servers are deleted";
    }
}

reasons! {
    /// Why a server may belong to a cluster already.
    NotBlank as one_line {
        NeverReported(node: NodeName, uptime_ms: u64) => "{node} has not answered" => "{}", no_report_hint(node, *uptime_ms);
        HasData(node: NodeName) => "{node} already holds k3s data";
        StartedBefore(node: NodeName) => "{node} was started for a cluster before";
        HasGrant(node: NodeName) => "{node} holds a grant that it has not used yet";
        RunsK3s(node: NodeName) => "k3s answers on {node}";
        SeesCluster(node: NodeName, at: Ipv4Addr) => "{node} sees a cluster at {at}";
    }
}

reasons! {
    /// What is missing after a node has switched to new versions.
    NotBack as one_line {
        Unit(state: String) => "is {state}";
        ApiNotReady => "its API server is not ready";
        OldKubelet(version: String) => "its Node still shows {version}";
        NodeNotReady => "its Node is not Ready";
        NoNode => "it has no Node";
    }
}

reasons! {
    /// Why an operator's request is refused.
    Refusal as two_lines {
        // `muster node`.
        NoCluster(node: NodeName) => "there is no cluster yet"
            => "muster status shows what the machines wait for; muster node install {node} installs this one anew";
        Changing(node: NodeName, work: Work) => "`{node}` is in the middle of a change: {}", doing(work.kind(), work.phase())
            => "muster status --watch shows how it goes on; {} ends it", way_out(node, work);
        Locked(holder: NodeName, work: Work)
            => "`{holder}` is in the middle of a change ({}), and one server may change at a time", doing(work.kind(), work.phase())
            => "wait for it with muster status --watch, or end it with {}", way_out(holder, work);
        OnlyServer(node: NodeName) => "it is the only server: the cluster would be lost with it"
            => "add two more servers first; if its disk is dead, muster cluster init --abandon {node} begins a new, empty cluster";
        OthersUnhealthy(why: Wait) => "{why}" => "repair the other servers first; muster cluster status shows etcd's members";
        OtherRestarts(other: NodeName) => "`{other}` restarts, and one server may be down at a time"
            => "wait until muster status says that it is ready";
        NoApi => "{}", Wait::NoApi;
        NothingToCancel(node: NodeName) => "`{node}` is not being drained, replaced, removed or upgraded"
            => "muster node uncordon {node} reverses a drain that is over; muster cluster unlock ends the join of a server";
        Uninstalls(node: NodeName) => "`{node}` has left the cluster, and its agent removes itself"
            => "muster adopt {node} --ssh USER@HOST adds it again afterwards";

        NotHeard(node: NodeName) => "`{node}` has not reported since the provisioner started" => "muster node explain {node}";
        NoPreviousSystem(node: NodeName) => "`{node}` has no previous system on its disk to which it could go back"
            => "muster apply --system brings the one that was registered last; a node on trial goes back with muster node reboot {node}";

        // `muster cluster`.
        Incomplete(missing: usize) => "the applied cluster.toml lacks {missing} of the cluster's servers"
            => "declare all of them, run muster apply, and repeat this";
        NotAServer(node: NodeName) => "`{node}` is not a declared server";
        AlreadyUp(node: NodeName) => "the cluster is already made, and other servers may still have its data"
            => "muster node reinstall {node} replaces this server; if that is refused, muster status says what is missing";
        StillHasData(node: NodeName) => "`{node}` still runs with its data, so the cluster is not lost" => "muster node explain {node}";
        NotHealthy(node: NodeName) => "etcd on `{node}` is not healthy yet"
            => "wait a minute and repeat; muster status says what is missing";
        NotAlone(node: NodeName)
            => "`{node}` is not the only member of its etcd: the cluster has a quorum, and nothing is to be recovered"
            => "muster cluster status";
        OldQuorum(server: String) => "the old cluster still has a quorum: {server} belongs to it"
            => "switch {server} off, and repeat; then muster node reinstall installs it anew";
        NotInitialising => "no cluster is being made";
        IsTheFirst(node: NodeName) => "`{node}` is the machine that is making the cluster"
            => "muster cluster init --abandon {node}, if its disk is lost";
        NotTheFirst(node: NodeName) => "`{node}` is not the machine that is making the cluster";
        MayHoldData(node: NodeName)
            => "`{node}` has not answered that it holds no data; only when every other server has may an init be abandoned";
        NotLocked => "nothing holds the lock";
        MayBeAlive(signs: String, wait_s: u64) => "the cluster may still be alive: {signs}"
            => "if the servers only restart, wait for them; if their data is lost, leave them off and repeat this in {wait_s} seconds";
        ReachesServer(node: NodeName) => "`{node}` has reached k3s on a server within the last 15 seconds, so the cluster is not lost"
            => "muster status shows which servers do not report; if their data is of no use, switch them off and repeat this after two minutes";
        StillRuns(node: NodeName) => "`{node}` has reported a quorum within the last 15 seconds, so the cluster is not lost"
            => "muster cluster status";
        SeesQuorum(node: NodeName, at: Ipv4Addr) => "`{node}` sees a quorum at {at}, so the cluster is not lost" => "muster cluster status";
        HasNewerData(node: NodeName) => "`{node}` runs and has a database, which is newer than any snapshot"
            => "muster-agent recover on {node} goes on with it; if it is damaged, switch {node} off, and repeat this after two minutes";

        // `muster apply`.
        TooFewServers(topology: Topology, declared: usize)
            => "topology `{topology}` needs {}, not {declared}: the cluster exists or is being created",
                if *topology == Topology::Ha { "3 or 5 servers" } else { "one server" }
            => "declare all servers in cluster.toml; to replace one, add the new one in the same edit";
        OtherImage => "somebody registered another node image in the meantime" => "muster apply --system shows the new plan";
        OlderImage(node: NodeName) => "the image that was registered last is older than the one on `{node}`, and may lack security updates"
            => "muster image build --fresh makes a current one; muster apply --system --allow-older takes this one";
        IgnoresDataDisks(node: NodeName) => "`{node}` has data disks, and the agent of that OS image is too old to mount them"
            => "make a newer one with muster image build, then muster apply --system";
        Incomparable(has: String, wanted: String) => "`{has}` and `{wanted}` cannot be compared";
        Downgrade(has: String, wanted: String) => "it has k3s {has}, and k3s cannot go back to {wanted}";
        SkipsMinor(has: String, wanted: String, between: String) => "from k3s {has} to {wanted}, {between} would be skipped"
            => "apply a release of {between} first";
    }
}

/// Soon after the provisioner's start, a missing report is no reason to go on without the server.
fn no_report_hint(node: &NodeName, uptime_ms: u64) -> String {
    match uptime_ms < muster_protocol::quorum::LOST_MS {
        true => "is it on?".into(),
        false => format!("muster cluster init --without {node}, if it cannot"),
    }
}

/// The command that ends a change.
fn way_out(node: &NodeName, work: &Work) -> String {
    match work {
        Work::Init { .. } | Work::Join { .. } => "muster cluster unlock".into(),
        Work::Replace { .. } | Work::Remove { .. } | Work::Upgrade { .. } | Work::System { .. } => {
            format!("muster node cancel {node}")
        }
    }
}

fn activity(work: &Work) -> &'static str {
    match work {
        Work::Init { .. } | Work::Join { .. } => "joining",
        Work::Replace { .. } => "being replaced",
        Work::Remove { .. } => "being removed",
        Work::Upgrade { .. } => "being upgraded",
        Work::System { .. } => "getting another system",
    }
}

fn list(names: &[NodeName]) -> String {
    let names: Vec<&str> = names.iter().map(NodeName::as_str).collect();
    if names.is_empty() { "none".into() } else { names.join(", ") }
}

pub(super) fn releases(versions: &Versions) -> String {
    match &versions.kata {
        Some(kata) => format!("k3s {} and Kata {kata}", versions.k3s),
        None => format!("k3s {}", versions.k3s),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_shown_with_its_numbers_and_the_next_command() {
        let a = || -> NodeName { "a".parse().unwrap() };
        let refusal = Hinted::of_error(&Refusal::OthersUnhealthy(Wait::TooFewVoters(vec![a()], 3, 2)));
        assert_eq!(refusal.message, "without it, 1 of 3 etcd voters would be healthy (a), and 2 are needed");
        assert!(refusal.hint.unwrap().starts_with("repair the other servers first"));
        assert!(Wait::OnlyServer(a()).to_string().contains("muster cluster init --abandon a"));
        for (reason, end) in [
            (&Refusal::Locked(a(), Work::JOIN) as &dyn fmt::Display, "end it with muster cluster unlock"),
            (&Refusal::Locked(a(), Work::replace(false)), "end it with muster node cancel a"),
            (&Wait::HasOldData(a()), " (hint: muster node reinstall a)"),
            (&Wait::RecoveryUnconfirmed(a()), " (hint: muster cluster recovered a)"),
            (&Wait::FirstDiskGone(a()), " (hint: muster cluster init --abandon a)"),
            (&Wait::NotMade(NotBlank::NeverReported(a(), 299_999)), "a has not answered (hint: is it on?)"),
            (&Wait::NeverReported(a(), 300_000), " (hint: muster cluster init --without a, if it cannot)"),
        ] {
            assert!(reason.to_string().ends_with(end), "{reason}");
        }
    }
}
