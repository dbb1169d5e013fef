//! All periods and time limits of the model, in milliseconds.

/// How long things take. [`Self::SCALED`] changes only `promotion_tick` and `eviction`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Numbers {
    /// The model moves on in steps of this length.
    pub step: u64,
    /// The leader tries to promote a learner this often, counted from its own start.
    pub promotion_tick: u64,
    /// A learner without progress for longer is removed.
    pub eviction: u64,
    /// From the start of the process until it has the bootstrap data.
    pub boot: u64,
    /// The join loop tries this often, without an end.
    pub join_retry: u64,
    /// An added member starts its etcd after this time.
    pub etcd_start: u64,
    /// After this time, a started etcd answers reads and has published its name.
    pub settle: u64,
    /// When a member is added, a peer counts as connected only after this time.
    pub connected: u64,
    /// It takes this long to elect a new leader.
    pub election: u64,
    /// From being a voter with a quorum until the API answers, READY=1 is sent and the Node has its labels.
    pub api: u64,
    /// From having the bootstrap data until the kubelet of a joining server registers its Node.
    pub kubelet: u64,
    /// A running member that was removed exits after this time.
    pub removal_notice: u64,
    /// A server that was ready exits when it has had no quorum for this long.
    pub quorum_exit: u64,
    /// A server that never became ready exits after this time.
    pub api_wait: u64,
    /// A Node without a heartbeat for this long is no longer Ready, but Unknown.
    pub node_grace: u64,
}

impl Numbers {
    /// The times of a real k3s, measured or read in its source.
    pub const REAL: Self = Self {
        step: 250,
        promotion_tick: 15_000,
        eviction: 300_000,
        boot: 1_000,
        join_retry: 1_000,
        etcd_start: 1_500,
        settle: 2_000,
        connected: 5_000,
        election: 7_000,
        api: 2_500,
        kubelet: 2_000,
        removal_notice: 3_000,
        quorum_exit: 60_000,
        api_wait: 900_000,
        node_grace: 45_000,
    };

    /// The times of the stand-in: promotion and eviction are five times as fast.
    pub const SCALED: Self = Self { promotion_tick: 3_000, eviction: 60_000, ..Self::REAL };
}
