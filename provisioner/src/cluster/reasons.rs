//! Why a node waits, and why a request is refused. Decisions return these values; `Display` turns them into text.

use super::permit::Disruption;
use super::phases::Work;
use crate::api::spelling::counted;
use crate::config::checked::Topology;
use muster_protocol::agent_error::AgentError;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::{NodeName, Number, Role};
use muster_protocol::manifest::Versions;
use std::fmt;
use std::net::Ipv4Addr;

/// Ends a hint where a change of the LAN's subnet may have cut all servers off.
const NEW_ROUTER_HINT: &str =
    "; if the router is new, give it the old subnet, or see \"A new router\" in docs/disaster-recovery.md";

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

        impl $name {
            /// Each variant's name, and the format strings of its message and hint. The simulation counts by them.
            pub const TEMPLATES: &[(&str, &str)] = &[$((stringify!($variant), concat!($message $(, "{}", $hint)?)),)+];

            fn describe(&self) -> Hinted {
                match self {
                    $(Self::$variant $(($($field),+))? => Hinted {
                        message: format!($message $(, $argument)*),
                        hint: None $(.or(Some(format!($hint $(, $hint_argument)*))))?,
                    },)+
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.describe().$form())
            }
        }

        impl std::error::Error for $name {}
    };
}

impl Wait {
    pub fn to_hinted(&self) -> Hinted {
        match self.describe() {
            // It may quote an agent's text, which brings its own hint.
            Hinted { message, hint: None } => Hinted::of_line(&message),
            hinted => hinted,
        }
    }
}

reasons! {
    /// Why a node's change does not begin or go on.
    Wait as one_line {
        // The provisioner.
        Frozen(why: String) => "{why}";
        OldStore(node: NodeName, seen: Number, given: Number)
            => "the provisioner's store is an old copy, so all changes are paused: {node} has seen number {seen}, but the store only reached {given}";
        Command(work: Work) => "{}", work.doing();
        CommandFailed(error: AgentError) => "{}", Hinted::of_error(error).one_line().replace('\n', "; ");
        Drain(progress: String) => "{progress}";
        Busy(holder: NodeName, reason: Disruption) => "{holder} is {}", reason.activity();
        Paused => "the rollout is paused" => "muster rollout resume";
        Skipped => "it was skipped" => "muster rollout resume";
        NoCluster => "there is no cluster yet";
        HolderNotDeclared => "it holds the lock but is no longer declared" => "muster cluster unlock";

        // etcd's member list.
        /// Most servers may be lost for good. One bad moment must never lead to this advice.
        QuorumLost => "etcd has had no quorum for five minutes"
            => "start the other servers; if they are permanently lost, run muster-agent recover on a surviving server";
        NoReports => "no server has reported for 5 s" => "check that they are powered on and that the network is up{NEW_ROUTER_HINT}";
        NoData => "no server that reports has the cluster's data and a vote"
            => "start the other servers; only if the disks of all servers are lost, muster cluster restore --recovery-key FILE; if there is no snapshot either, muster cluster init --abandon NAME";
        NoMemberList => "etcd lists no members at the moment" => "wait a minute";
        NoLeader => "etcd has no leader at the moment" => "wait a minute, and power on any servers that are off";
        ListsDiffer(one: NodeName, other: NodeName) => "{one} and {other} disagree about etcd's members";
        MemberNotStarted(_id: u64) => "a new etcd member has not started yet";
        Learner(member: String) => "{member} is still an etcd learner";
        MemberNotDeclared(member: String) => "{member} is an etcd member but is not declared as a server";
        LeadersDiffer => "the etcd members disagree about the leader";
        LeaderNotListed => "etcd's leader is not in the member list";
        TooFewVoters(healthy: Vec<NodeName>, voters: usize, needed: usize)
            => "without it, {} of {voters} etcd voters would be healthy ({}), and {needed} are needed", healthy.len(), list(healthy);
        LastTwoVoters(node: NodeName) => "{node} is one of etcd's last two voters, and the other has no quorum without it"
            => "add a third server";

        // One server.
        StaleReport(node: NodeName) => "{node} has not reported for 5 s";
        EtcdSilent(node: NodeName) => "etcd on {node} is not responding";
        EtcdUnhealthy(node: NodeName) => "etcd on {node} is not healthy";
        EtcdFull => "etcd is full" => "muster cluster defrag";
        KnowsNoCluster(node: NodeName) => "{node} has not reported its etcd cluster yet";
        KnowsNoLeader(node: NodeName) => "{node} sees no etcd leader";
        InOtherCluster(node: NodeName) => "{node} belongs to a different etcd cluster, so all changes are paused"
            => "muster cluster recovered {node}, if muster-agent recover ran there";
        SeesOtherCluster(node: NodeName, at: Ipv4Addr) => "{node} sees another cluster at {at}, so all changes are paused";
        NotTheListedVoter(node: NodeName) => "{node} does not report itself as the listed etcd voter";
        NotConnected(node: NodeName, to: NodeName) => "{node} has had no connection to {to} for 5 s";
        ClockUnknown(node: NodeName) => "the clock of {node} has not been checked yet"
            => "synchronise the provisioner's clock, or set `[provisioner] clock = \"local\"` to trust it as it is";
        ClockOff(node: NodeName, ms: i64) => "the clock of {node} is off by {ms} ms";

        // Init.
        MissingServers(count: usize) => "waiting for {} in cluster.toml", counted(*count, "more server")
            => "muster node add, or add a [[machine]] with role = \"server\" and run muster apply";
        NotMade(why: NotBlank) => "the cluster has not been created yet: {why}";
        Initialising(first: NodeName) => "{first} is creating the cluster";
        FirstIsSilent => "it is creating the cluster but is not reporting";
        FirstDiskGone(node: NodeName) => "the disk on which {node} started creating the cluster is gone or was changed"
            => "muster cluster init --abandon {node}";

        // Join.
        JoinsFirst(other: NodeName) => "waiting for {other} to join first";
        NeverReported(node: NodeName, uptime_ms: u64) => "{node} has not reported since the provisioner started"
            => "{}", no_report_hint(node, *uptime_ms);
        ThirdServerMissing(node: NodeName)
            => "{node} has not reported lately, and two servers are less reliable than one"
            => "muster node explain {node}";
        ThirdServerIsWorker(node: NodeName) => "{node} is still a worker and not Ready, and two servers are less reliable than one"
            => "muster node reinstall {node}";
        Snapshot => "taking a snapshot before etcd's members change";
        OldMemberListed(node: NodeName, _id: u64) => "etcd still lists an old member of {node}" => "muster node reinstall {node}";
        JoinStalls(node: NodeName) => "its join has made no progress for ten minutes"
            => "muster node logs {node} --unit k3s may say why; muster node reinstall {node} starts over";
        DiskHasSqlite => "its disk holds a SQLite cluster: back it up and remove server/db manually";
        DiskHasForeignData => "its disk holds k3s data that muster did not create";
        DiskHasNewerFence => "its disk is newer than the provisioner's store";
        DiskInOtherCluster => "its disk is a member of another cluster";
        DiskBeganCluster => "its disk holds a separate cluster";

        // Replace and remove.
        Unheard(node: NodeName) => "no report of {node} has agreed with the provisioner's backup yet";
        KeepsManifest => "it keeps its configuration, because that in the provisioner's backup may be outdated"
            => "muster apply with your newest cluster.toml; if that changes nothing, muster apply --overwrite";
        Outage => "too few servers work, or they have only just returned";
        NoApi => "the Kubernetes API is unavailable on all servers";
        MayStillRun(node: NodeName) => "{node} is not reporting, but may still be running" => "power it off, or wait until it reports";
        NoAgreedLeader => "the servers disagree about etcd's leader";
        Election => "waiting for etcd to elect a new leader";
        SilentLeader(node: NodeName) => "{node} is not reporting, but still leads etcd" => "power it off, or wait until it reports";
        LeaderStillConnected => "waiting up to a minute for etcd's leader to disconnect from it";
        RemovalSettles => "waiting for etcd to settle after the removal";
        Silent(node: NodeName) => "{node} is not reporting";
        Restarts => "restarting";
        NetworkBoot => "waiting for it to boot from the network to be installed";
        Installing => "installing the OS";
        InstallFailed(node: NodeName) => "the install failed: it booted its old OS again"
            => "muster node explain {node}; muster node reinstall {node} tries again";
        SecondVoter(node: NodeName) => "it is one of only two etcd voters, so it cannot leave before a third server has joined"
            => "muster node cancel {node}, and repeat the command after that join";
        PreparesK3s => "installed, preparing k3s";
        WorkerJoins => "installed, joining the cluster";

        // Before a disk is written.
        BeingRemoved(node: NodeName) => "{node} is being removed";
        NotLeft(node: NodeName, work: Work) => "{node} has not left the cluster yet: {}", work.doing();
        MayHaveBegun(node: NodeName) => "{node} may have started creating the cluster on its old disk"
            => "muster cluster init --abandon {node}";
        StillListed(node: NodeName, by: NodeName) => "{by} still lists {node} as a member of etcd" => "muster node reinstall {node}";
        OnlyServer(node: NodeName) => "it is the only server, and the cluster is lost with its disk"
            => "muster cluster restore --recovery-key FILE restores it from a snapshot; muster cluster init --abandon {node} creates a new, empty cluster";
        MembershipUnknown(node: NodeName) => "no server can confirm whether it is still a member of etcd"
            => "start the other servers; only if the disks of all servers are lost, muster cluster restore --recovery-key FILE; if there is no snapshot either, muster cluster init --abandon {node}";
        OthersAreBlank(node: NodeName) => "no other server has the cluster's data, so it is lost with this disk"
            => "muster cluster restore --recovery-key FILE restores it from a snapshot; muster cluster init --abandon {node} creates a new, empty cluster";

        // Upgrade.
        Upgrade(k3s: String, why: Box<Self>) => "its upgrade to k3s {k3s} is on hold: {why}";
        NotAServer(node: NodeName) => "{node} is not a declared server";
        NotJoined => "it has not joined the cluster";
        SilentInUpgrade(node: NodeName) => "{node} is not reporting; its upgrade continues when it is back";
        Downloads(versions: Versions) => "downloading {}", releases(versions);
        Upgraded(node: NodeName, k3s: String, why: NotBack) => "k3s {k3s} was started on {node}, but {why}" => "muster node show {node}";

        // New system.
        System(version: String, why: Box<Self>) => "its OS update to {version} is on hold: {why}";
        OldAgent => "its agent is too old for OS updates" => "muster apply --system --ssh";
        OnTrial => "the OS update is on trial, and rolls back automatically unless the node becomes ready";
        BrokenTrial(node: NodeName) => "etcd has no quorum, and does not start with the OS update on {node}"
            => "muster node reboot {node} rolls it back now";
        Restarted(node: NodeName, why: NotBack) => "k3s was started on {node}, but {why}" => "muster node show {node}";

        // After a recovery from quorum loss.
        RecoveryUnconfirmed(node: NodeName) => "it was recovered as the only server" => "muster cluster recovered {node}";
        HasOldData(node: NodeName) => "it has data from before the recovery, so k3s stays stopped" => "muster node reinstall {node}";

        // After all servers were lost.
        RestoreBegins(first: NodeName) => "waiting for {first} to start from the snapshot";
        RestoreOnFormerInstall => "it cannot start from the snapshot before its reinstall"
            => "repeat muster cluster restore with --first and another server";
        RestoreMayBeDone(other: NodeName) => "{other} may have restored the cluster already"
            => "start the other servers; if it is lost, muster cluster init --without {other}; or repeat muster cluster restore";
        RestoreOtherKey => "the snapshot's keys are encrypted for its previous key" => "run muster cluster restore again";
        K3sBehind(has: String, wanted: String, between: String) => "it has k3s {has}, and an upgrade to {wanted} would skip {between}"
            => "set `version` in [k3s] of cluster.toml to a release of {between}, then muster fetch and muster apply";
        K3sAhead(has: String, wanted: String) => "it keeps k3s {has}, which is newer than {wanted} in cluster.toml"
            => "raise `version` in [k3s] by one minor version at a time, each time with muster fetch and muster apply";
        OldNodes => "deleting the Nodes of the lost servers";
    }
}

reasons! {
    /// Why a server may belong to a cluster already.
    NotBlank as one_line {
        NeverReported(node: NodeName, uptime_ms: u64) => "{node} has not answered" => "{}", no_report_hint(node, *uptime_ms);
        HasData(node: NodeName) => "{node} already holds k3s data";
        StartedBefore(node: NodeName) => "{node} has already been started for a cluster";
        HasGrant(node: NodeName) => "{node} has an unused permission to start k3s" => "if this persists, muster node reboot {node}";
        RunsK3s(node: NodeName) => "k3s is running on {node}";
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
        NewFault(message: String) => "it now reports: {message}";
    }
}

reasons! {
    /// Why an operator's request is refused.
    Refusal as two_lines {
        // `muster node`.
        NoCluster(node: NodeName) => "there is no cluster yet"
            => "muster status shows what the machines are waiting for; for another machine, apply its `mac`, then muster node approve {node} FINGERPRINT --replace-key; muster node install {node} installs a new disk";
        Changing(node: NodeName, work: Work) => "`{node}` is busy: {}", work.doing()
            => "muster status --watch shows the progress; {} cancels it", way_out(node, work);
        Locked(holder: NodeName, work: Work)
            => "`{holder}` is busy ({}), and only one server can change at a time", work.doing()
            => "wait for it with muster status --watch, or cancel it with {}", way_out(holder, work);
        Busy(holder: NodeName, reason: Disruption)
            => "`{holder}` is {}, and only one server can be down at a time", reason.activity()
            => "wait for it with muster status --watch";
        OnlyServer(node: NodeName) => "it is the only server: the cluster would be lost with it"
            => "add two more servers first, with muster cluster grow; if its disk is dead, muster cluster restore --recovery-key FILE restores a snapshot; muster cluster init --abandon {node} creates a new, empty cluster";
        OthersUnhealthy(why: Wait) => "{why}" => "repair the other servers first; muster cluster status shows etcd's members{}",
            if *why == Wait::NoReports { NEW_ROUTER_HINT } else { "" };
        OneOfTwoVoters(node: NodeName) => "`{node}` is one of etcd's last two voters, and the other has no quorum without it"
            => "add a third server first, as muster status explains; to retire the cluster, run muster cluster destroy";
        NodeStillRuns(node: NodeName) => "`{node}` is still running, so no other machine can take its place"
            => "muster node drain {node}, power it off, and try again";
        NoApi => "{}", Wait::NoApi;
        NothingToCancel(node: NodeName) => "`{node}` is not being drained, replaced, removed or upgraded, and waits for no rollout"
            => "muster node uncordon {node} undoes a finished drain; muster cluster unlock cancels a server's join";
        Uninstalls(node: NodeName) => "`{node}` has left the cluster, and its agent is uninstalling itself"
            => "muster adopt {node} --ssh USER@HOST adds it again afterwards";

        // A new name, role or address.
        NeedsReinstall(node: NodeName, what: String) => "only a reinstall can give `{node}` {what}"
            => "muster node reinstall {node} lists the data that is lost, and applies this file";
        RunsAsOther(node: NodeName, role: Role, other: NodeName) => "`{node}` was reinstalled as the {role} `{other}` after the provisioner's backup"
            => "declare it so in cluster.toml, run muster apply, and try again";
        AddressHeld(node: NodeName, address: Ipv4Addr) => "`{node}` uses {address} until it is reinstalled"
            => "choose another address in cluster.toml";
        OnlyServerIdentity(node: NodeName, what: String)
            => "only a reinstall can give `{node}` {what}, and the cluster would be lost with its only server"
            => "undo that edit of cluster.toml, and add two more servers first";
        LostServerIdentity(node: NodeName) => "`{node}` must return from the recovery with its old name, role and address"
            => "restore them in cluster.toml, then muster apply";
        NoSuccessor(node: NodeName) => "the server `{node}` can become a worker only if another machine takes its place"
            => "write role = \"server\" and an address for its successor in cluster.toml, then muster apply";
        SuccessorIsWorker(node: NodeName, successor: NodeName) => "`{node}` stays a server until `{successor}` has become one"
            => "muster node reinstall {successor}";
        DownBeforeSuccessor(node: NodeName, successor: NodeName)
            => "`{successor}` cannot become a server while `{node}` is down, so both must keep their roles until it is repaired"
            => "restore them in cluster.toml, then muster apply";
        SuccessorNotApplied(node: NodeName, successor: NodeName) => "`{node}` stays a server until `{successor}` has joined"
            => "muster apply adds `{successor}`";
        SuccessorNotJoined(node: NodeName, successor: NodeName)
            => "`{node}` stays a server until `{successor}` is a healthy member of etcd"
            => "muster node explain {successor}";

        NotHeard(node: NodeName) => "`{node}` has not reported since the provisioner started" => "muster node explain {node}";
        NoPreviousSystem(node: NodeName) => "`{node}` has no previous OS image to roll back to"
            => "muster apply --system installs the latest registered image; muster node reboot {node} rolls back a node that is on trial";

        // `muster cluster`.
        Incomplete(missing: usize) => "the applied cluster.toml lacks {missing} of the cluster's servers"
            => "declare all of them, run muster apply, and try again";
        NotAServer(node: NodeName) => "`{node}` is not a declared server";
        AlreadyUp(node: NodeName) => "the cluster already exists, and other servers may still have its data"
            => "muster node reinstall {node} replaces this server; if that is refused, muster status says what is missing";
        Restorable(worker: NodeName) => "`{worker}` has a snapshot from which the cluster can be restored"
            => "muster cluster restore --recovery-key FILE; for an empty cluster instead, add --ignore-snapshots";
        StillHasData(node: NodeName) => "`{node}` is still running with its data, so the cluster is not lost" => "muster node explain {node}";
        NotHealthy(node: NodeName) => "etcd on `{node}` is not healthy yet"
            => "wait a minute and try again; muster status says what is missing";
        NotAlone(node: NodeName)
            => "`{node}` is not the only member of its etcd: the cluster has a quorum, and there is nothing to recover"
            => "muster cluster status";
        OldQuorum(server: String) => "the old cluster still has a quorum: {server} belongs to it"
            => "power {server} off and try again; then reinstall it with muster node reinstall";
        NotInitialising => "no cluster is being created";
        IsTheFirst(node: NodeName) => "`{node}` is the machine that is creating the cluster"
            => "muster cluster init --abandon {node}, if its disk is lost";
        NotTheFirst(node: NodeName) => "`{node}` is not the machine that is creating the cluster";
        MayHoldData(node: NodeName)
            => "`{node}` has not confirmed that it holds no data; an init can be abandoned only after all other servers have"
            => "start it if it is off; if it has begun to join the lost cluster, muster cluster restore --recovery-key FILE";
        NotLocked => "the lock is not held";
        MayBeAlive(signs: String, wait_s: u64) => "the cluster may still be alive: {signs}"
            => "if the servers are only restarting, wait for them; if their data is lost, leave them off and try again in {wait_s} s";
        ReachesServer(node: NodeName) => "`{node}` has reached k3s on a server within the last 15 seconds, so the cluster is not lost"
            => "muster status shows which servers are not reporting; if their data is not needed, power them off and try again in two minutes";
        StillRuns(node: NodeName) => "`{node}` has reported a quorum within the last 15 seconds, so the cluster is not lost"
            => "muster cluster status";
        SeesQuorum(node: NodeName, at: Ipv4Addr) => "`{node}` sees a quorum at {at}, so the cluster is not lost" => "muster cluster status";
        HasNewerData(node: NodeName) => "`{node}` is running and has a database that is newer than any snapshot"
            => "muster-agent recover on {node} recovers from it; if it is damaged, power {node} off and try again in two minutes";

        // `muster rollout`.
        NothingToPause => "no rollout is under way" => "muster status shows what the nodes are doing";
        NothingToResume => "no rollout is paused" => "muster status shows what the nodes are waiting for";
        NothingToRetry => "no setting has failed" => "muster apply --system retries an OS update";
        KeepsDatastoreOption(node: NodeName) => "`{node}` still runs with the failed datastore option, so there is nothing to retry"
            => "fix cluster.toml, then run muster apply";

        // `muster apply`.
        TooFewServers(topology: Topology, declared: usize)
            => "topology `{topology}` needs {}, not {declared}: the cluster exists or is being created",
                if *topology == Topology::Ha { "3 or 5 servers" } else { "one server" }
            => "declare all servers in cluster.toml; to replace one, add the new one in the same edit";
        GrowthLacksServers => "topology `ha` needs 3 or 5 servers, and the running cluster has one"
            => "muster cluster grow adds two more";
        GrowthLacksThirdServer => "the running cluster has one server, and two would be less reliable than that"
            => "declare a third server in the same edit; or delete the second one's entry, and run muster cluster grow";
        OtherImage => "another node image was registered in the meantime" => "muster apply --system shows the new plan";
        OlderImage(node: NodeName) => "the latest registered image is older than the one on `{node}`, and may lack security updates"
            => "muster image build --fresh builds a current one; muster apply --system --allow-older uses this one anyway";
        IgnoresDataDisks(node: NodeName) => "`{node}` has data disks, and the agent of that OS image is too old to mount them"
            => "build a newer one with muster image build, then muster apply --system";
        Incomparable(has: String, wanted: String) => "`{has}` and `{wanted}` cannot be compared";
        Downgrade(has: String, wanted: String) => "it has k3s {has}, and k3s cannot be downgraded to {wanted}";
        SkipsMinor(has: String, wanted: String, between: String) => "upgrading k3s from {has} to {wanted} would skip {between}"
            => "apply a release of {between} first";
    }
}

/// Why a disruption may not begin. A rollout shows it as a [`Wait`], and an operator gets it as a [`Refusal`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    OwnChange(NodeName, Work),
    /// Another server's change.
    Lock(NodeName, Work),
    Permit(NodeName, Disruption),
    Paused,
    NoCluster(NodeName),
    OnlyServer(NodeName),
    Cluster(Wait),
}

impl From<Wait> for Obstacle {
    fn from(why: Wait) -> Self {
        Self::Cluster(why)
    }
}

impl From<Obstacle> for Wait {
    fn from(obstacle: Obstacle) -> Self {
        match obstacle {
            Obstacle::OwnChange(node, work) | Obstacle::Lock(node, work) => {
                Self::Busy(node, Disruption::of(&work))
            }
            Obstacle::Permit(node, reason) => Self::Busy(node, reason),
            Obstacle::Paused => Self::Paused,
            Obstacle::NoCluster(_) => Self::NoCluster,
            Obstacle::OnlyServer(node) => Self::OnlyServer(node),
            Obstacle::Cluster(why) => why,
        }
    }
}

impl From<Obstacle> for Refusal {
    fn from(obstacle: Obstacle) -> Self {
        match obstacle {
            Obstacle::OwnChange(node, work) => Self::Changing(node, work),
            Obstacle::Lock(node, work) => Self::Locked(node, work),
            Obstacle::Permit(node, reason) => Self::Busy(node, reason),
            Obstacle::NoCluster(node) => Self::NoCluster(node),
            Obstacle::OnlyServer(node) => Self::OnlyServer(node),
            Obstacle::Cluster(Wait::LastTwoVoters(node)) => Self::OneOfTwoVoters(node),
            Obstacle::Cluster(_) | Obstacle::Paused => Self::OthersUnhealthy(obstacle.into()),
        }
    }
}

/// Soon after the provisioner's start, a missing report is no reason to go on without the server.
fn no_report_hint(node: &NodeName, uptime_ms: u64) -> String {
    match uptime_ms < muster_protocol::quorum::LOST_MS {
        true => "is it powered on?".into(),
        false => format!("muster cluster init --without {node}, if it is unavailable"),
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
            (&Refusal::Locked(a(), Work::JOIN) as &dyn fmt::Display, "cancel it with muster cluster unlock"),
            (&Refusal::Locked(a(), Work::replace(false)), "cancel it with muster node cancel a"),
            (&Wait::HasOldData(a()), " (hint: muster node reinstall a)"),
            (&Wait::RecoveryUnconfirmed(a()), " (hint: muster cluster recovered a)"),
            (&Wait::FirstDiskGone(a()), " (hint: muster cluster init --abandon a)"),
            (
                &Wait::NotMade(NotBlank::NeverReported(a(), 299_999)),
                "a has not answered (hint: is it powered on?)",
            ),
            (
                &Wait::NeverReported(a(), 300_000),
                " (hint: muster cluster init --without a, if it is unavailable)",
            ),
        ] {
            assert!(reason.to_string().ends_with(end), "{reason}");
        }
    }
}
