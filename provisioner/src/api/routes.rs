//! All routes of the API. Only operators may use the typed ones, and only node keys the agents' routes.

use super::admission::{AcceptDisk, Approve, OpenWindow, WindowRow};
use super::alerts::{AlertSettings, TestOutcome, Webhook};
use super::apply::{Apply, ApplyPlan, Compare, Difference};
use super::artifacts::ArtifactRow;
use super::discovery::DiscoveredMachine;
use super::erase::{EraseNode, ErasePlan, ErasureRow};
use super::history::{BootLine, EventRow, Explanation, UndeclaredPart};
use super::install::{Install, Installed, PlanPart};
use super::node::{ActOnNode, CommandPart, DismissRestarts, NodePlan};
use super::operators::{AddOperator, OperatorList, RemoveOperator};
use super::os_update::{ApplySystem, SystemPlan};
use super::recovery::{EtcdIds, NodeRequest, RestoreOrder};
use super::registry::{RegistryPart, SetLogin};
use super::reinstall::{DueReinstall, Reinstall, ReinstallPlan};
use super::rollout::RolloutAction;
use super::route::{Download, ItemRoute, Route};
use super::status::ClusterStatus;
use super::teardown::{TeardownPlan, TeardownRequest};
use super::workloads::{PackedText, WorkloadOverview};
use hyper::Method;

pub const STATUS: Route<(), ClusterStatus> = Route::new(Method::GET, "/v1/status");
/// The milliseconds since the service started.
pub const UPTIME: Route<(), u64> = Route::new(Method::GET, "/v1/uptime");
pub const PLAN: Route<(), Vec<PlanPart>> = Route::new(Method::GET, "/v1/plan");
pub const SEEN: Route<(), Vec<UndeclaredPart>> = Route::new(Method::GET, "/v1/seen");
pub const BOOTS: Route<(), Vec<BootLine>> = Route::new(Method::GET, "/v1/boots");
pub const EVENTS: Route<(), Vec<EventRow>> = Route::new(Method::GET, "/v1/events");
pub const ROSTER: Route<(), Download> = Route::new(Method::GET, "/v1/roster");
pub const BACKUP: Route<(), Download> = Route::new(Method::GET, "/v1/backup");

pub const EXPLAIN: ItemRoute<(), Explanation> = ItemRoute::new(Method::GET, "/v1/nodes/*/explain");
pub const APPROVE: ItemRoute<Approve, ()> = ItemRoute::new(Method::POST, "/v1/nodes/*/approve");
pub const ACCEPT_DISK: ItemRoute<AcceptDisk, ()> = ItemRoute::new(Method::POST, "/v1/nodes/*/accept-disk");
pub const INSTALL: ItemRoute<Install, Installed> = ItemRoute::new(Method::POST, "/v1/nodes/*/install");
pub const ACT: ItemRoute<ActOnNode, NodePlan> = ItemRoute::new(Method::POST, "/v1/nodes/*/act");
pub const REINSTALL: ItemRoute<Reinstall, ReinstallPlan> =
    ItemRoute::new(Method::POST, "/v1/nodes/*/reinstall");
pub const DUE_REINSTALLS: Route<Compare, Vec<DueReinstall>> = Route::new(Method::POST, "/v1/due-reinstalls");
pub const DISMISS_RESTARTS: Route<DismissRestarts, DismissRestarts> =
    Route::new(Method::POST, "/v1/dismiss-restarts");
pub const COMMAND: ItemRoute<(), CommandPart> = ItemRoute::new(Method::GET, "/v1/commands/*");
pub const ERASE: ItemRoute<EraseNode, ErasePlan> = ItemRoute::new(Method::POST, "/v1/nodes/*/erase");
pub const ERASE_RETIRED: ItemRoute<EraseNode, ErasePlan> =
    ItemRoute::new(Method::POST, "/v1/retired/*/erase");
pub const ERASURES: Route<(), Vec<ErasureRow>> = Route::new(Method::GET, "/v1/erasures");

pub const APPLIED_CONFIG: Route<(), String> = Route::new(Method::GET, "/v1/config");
pub const MANIFESTS: Route<(), WorkloadOverview> = Route::new(Method::GET, "/v1/manifests");
pub const MANIFEST_CONTENTS: ItemRoute<(), Option<PackedText>> =
    ItemRoute::new(Method::GET, "/v1/manifests/*");
pub const COMPARE: Route<Compare, Difference> = Route::new(Method::POST, "/v1/compare");
pub const APPLY: Route<Apply, ApplyPlan> = Route::new(Method::POST, "/v1/apply");
pub const ROLLOUT: Route<RolloutAction, ()> = Route::new(Method::POST, "/v1/rollout");
pub const APPLY_SYSTEM: Route<ApplySystem, SystemPlan> = Route::new(Method::POST, "/v1/apply-system");
pub const OPEN_WINDOW: Route<OpenWindow, WindowRow> = Route::new(Method::POST, "/v1/admission");
pub const CLOSE_WINDOW: Route<(), ()> = Route::new(Method::DELETE, "/v1/admission");
pub const OPEN_DISCOVERY: Route<OpenWindow, WindowRow> = Route::new(Method::POST, "/v1/discovery");
pub const RETRY_DISCOVERY: Route<OpenWindow, WindowRow> = Route::new(Method::POST, "/v1/discovery/retry");
pub const CLOSE_DISCOVERY: Route<(), ()> = Route::new(Method::DELETE, "/v1/discovery");
pub const DISCOVERED: Route<(), Vec<DiscoveredMachine>> = Route::new(Method::GET, "/v1/discovery");
pub const DISMISS: ItemRoute<(), ()> = ItemRoute::new(Method::POST, "/v1/discovery/*/dismiss");
pub const IMAGES: Route<(), Vec<ArtifactRow>> = Route::new(Method::GET, "/v1/images");
pub const REGISTER_IMAGE: Route<ArtifactRow, ()> = Route::new(Method::POST, "/v1/images");
pub const REGISTRIES: Route<(), Vec<RegistryPart>> = Route::new(Method::GET, "/v1/registries");
pub const SET_LOGIN: Route<SetLogin, ()> = Route::new(Method::POST, "/v1/registries");

/// The reply contains the webhook's URL. It is `None` until the operator has enabled or declined alerts.
pub const ALERTS: Route<(), Option<AlertSettings>> = Route::new(Method::GET, "/v1/alerts");
pub const SET_ALERTS: Route<AlertSettings, ()> = Route::new(Method::POST, "/v1/alerts");
pub const TEST_WEBHOOK: Route<Webhook, u64> = Route::new(Method::POST, "/v1/alerts/tests");
pub const WEBHOOK_TEST: ItemRoute<(), TestOutcome> = ItemRoute::new(Method::GET, "/v1/alerts/tests/*");

pub const WITHOUT: Route<NodeRequest, ()> = Route::new(Method::POST, "/v1/cluster/without");
pub const ABANDON: Route<NodeRequest, ()> = Route::new(Method::POST, "/v1/cluster/abandon");
pub const ABANDON_RESTORABLE: Route<NodeRequest, ()> =
    Route::new(Method::POST, "/v1/cluster/abandon-restorable");
pub const RECOVERED: Route<NodeRequest, ()> = Route::new(Method::POST, "/v1/cluster/recovered");
pub const ETCD_IDS: Route<(), EtcdIds> = Route::new(Method::GET, "/v1/cluster/etcd-ids");
pub const RESTORE: Route<RestoreOrder, ()> = Route::new(Method::POST, "/v1/cluster/restore");
pub const UNLOCK: Route<(), ()> = Route::new(Method::POST, "/v1/cluster/unlock");
pub const THAW: Route<(), ()> = Route::new(Method::POST, "/v1/cluster/thaw");
pub const TEARDOWN: Route<(), TeardownPlan> = Route::new(Method::GET, "/v1/cluster/teardown");
pub const TEAR_DOWN: Route<TeardownRequest, TeardownPlan> = Route::new(Method::POST, "/v1/cluster/teardown");

pub const OPERATORS: Route<(), OperatorList> = Route::new(Method::GET, "/v1/operators");
pub const ADD_OPERATOR: Route<AddOperator, ()> = Route::new(Method::POST, "/v1/operators");
pub const REMOVE_OPERATOR: Route<RemoveOperator, OperatorList> =
    Route::new(Method::POST, "/v1/operators/remove");

/// A request of an agent. Its body and reply are defined in `muster_protocol`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentRoute {
    Hello,
    Claim,
    Report,
    Sync,
    Erase,
}

/// The agents' paths. All take POST.
pub const AGENT_ROUTES: &[(&str, AgentRoute)] = &[
    ("/agent/hello", AgentRoute::Hello),
    ("/agent/v1/claim", AgentRoute::Claim),
    ("/agent/v1/report", AgentRoute::Report),
    ("/agent/v1/sync", AgentRoute::Sync),
    ("/agent/v1/erase", AgentRoute::Erase),
];
