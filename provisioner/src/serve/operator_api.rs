//! The requests of operators: which function answers each route.

use super::endpoint::{Call, Endpoint, handle, handle_download, handle_item};
use crate::api::history::UndeclaredPart;
use crate::api::install::{Install, Installed};
use crate::api::node::DismissRestarts;
use crate::api::routes;
use crate::boot::seen::UndeclaredMachine;
use crate::cluster::controller::Request;
use crate::core::operator::OperatorError;
use crate::machines::erasure::list_erasures;
use crate::machines::{images, keys, manifest::roster, registries};
use crate::status::dismissed_restarts::dismiss_restarts;
use crate::status::{explain::explain, plan::plan, reinstalls::find_due_reinstalls};
use crate::store::{Read, events, rows::ARTIFACTS};
use muster_protocol::ids::{Mac, NodeName};
use muster_protocol::order::Wipe;
use muster_protocol::wire;
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

pub static ENDPOINTS: LazyLock<Vec<Endpoint>> = LazyLock::new(endpoints);

fn endpoints() -> Vec<Endpoint> {
    vec![
        handle(routes::STATUS, |call, ()| Ok(call.core.status(call.now)?)),
        handle(routes::UPTIME, |call, ()| Ok(call.now.mono_ms)),
        handle(routes::PLAN, |call, ()| Ok(plan(&call.core.sources(), call.now)?)),
        handle(routes::SEEN, |call, ()| {
            Ok(call
                .core
                .sources()
                .observed
                .undeclared(&call.core.context().config)
                .iter()
                .map(undeclared)
                .collect())
        }),
        handle(routes::BOOTS, |call, ()| Ok(call.core.sources().observed.boot_lines())),
        handle(routes::EVENTS, |call, ()| {
            Ok(events::of(&call.core.context().store.view()?, events::CLUSTER)?)
        }),
        handle_download(routes::ROSTER, |call| {
            let cx = call.core.context();
            Ok(wire::encode(&cx.store.write(|tx| roster(cx, tx))?.signed))
        }),
        handle_download(routes::BACKUP, |call| call.core.backup(call.now)),
        handle_item(routes::EXPLAIN, |call, name, ()| Ok(explain(&call.core.sources(), call.now, &name)?)),
        handle_item(routes::APPROVE, |call, name, ask| {
            Ok(call.core.approve(call.now, call.operator(), &name, ask.key, ask.replace)?)
        }),
        handle_item(routes::ACCEPT_DISK, |call, name, ask| {
            Ok(keys::accept_disk(call.core.context(), call.now, call.operator(), &name, ask.machine)?)
        }),
        handle_item(routes::INSTALL, install),
        handle_item(routes::ACT, |call, name, ask| {
            let plan = call.core.act_on_node(call.now, call.operator(), &name, &ask);
            plan.map_err(|error| call.core.mark_temporary(call.now, &name, error))
        }),
        handle_item(routes::REINSTALL, |call, name, ask| {
            let plan = call.core.reinstall(call.now, call.operator(), &name, &ask);
            plan.map_err(|error| call.core.mark_temporary(call.now, &name, error))
        }),
        handle(routes::DUE_REINSTALLS, |call, ask| {
            Ok(find_due_reinstalls(&call.core.sources(), call.now, &ask.text)?)
        }),
        handle(routes::DISMISS_RESTARTS, |call, ask| {
            let sources = call.core.sources();
            let nodes =
                dismiss_restarts(sources.cx, sources.observed, call.now, call.operator(), &ask.nodes)?;
            Ok(DismissRestarts { nodes })
        }),
        handle_item(routes::COMMAND, |call, number, ()| Ok(call.core.command(number))),
        handle_item(routes::ERASE, |call, name, ask| {
            let plan = call.core.erase_node(call.now, call.operator(), &name, &ask);
            plan.map_err(|error| call.core.mark_temporary(call.now, &name, error))
        }),
        handle_item(routes::ERASE_RETIRED, |call, key, ask| {
            call.core.erase_retired(call.now, call.operator(), key, &ask)
        }),
        handle(routes::ERASURES, |call, ()| Ok(list_erasures(&call.core.context().store.view()?)?)),
        handle(routes::APPLIED_CONFIG, |call, ()| Ok(call.core.context().config.text.clone())),
        handle(routes::MANIFESTS, |call, ()| Ok(call.core.describe_workloads()?)),
        handle_item(routes::MANIFEST_CONTENTS, |call, digest, ()| Ok(call.core.read_workload(digest)?)),
        handle(routes::COMPARE, |call, ask| call.core.compare(call.now, call.operator(), ask.text)),
        handle(routes::APPLY, |call, ask| call.core.apply(call.now, call.operator(), &ask)),
        handle(routes::APPLY_SYSTEM, |call, ask| call.core.apply_system(call.now, call.operator(), &ask)),
        handle(routes::OPEN_WINDOW, |call, ask| {
            Ok(call.core.open_window(call.now, call.operator(), ask.minutes)?)
        }),
        handle(routes::CLOSE_WINDOW, |call, ()| Ok(call.core.close_window(call.now, call.operator())?)),
        handle(routes::OPEN_DISCOVERY, |call, ask| {
            Ok(call.core.open_discovery(call.now, call.operator(), ask.minutes)?)
        }),
        handle(routes::RETRY_DISCOVERY, |call, ask| {
            Ok(call.core.retry_discovery(call.now, call.operator(), ask.minutes)?)
        }),
        handle(routes::CLOSE_DISCOVERY, |call, ()| {
            Ok(call.core.close_discovery(call.now, call.operator())?)
        }),
        handle_item(routes::DISMISS, |call, key, ()| {
            Ok(call.core.dismiss(call.now, call.operator(), key)?)
        }),
        handle(routes::DISCOVERED, |call, ()| {
            let sources = call.core.sources();
            Ok(sources.discovery.waiting(&sources.cx.config).into_iter().cloned().collect())
        }),
        handle(routes::IMAGES, |call, ()| {
            let rows = call.core.context().store.view()?.all(ARTIFACTS, "")?;
            Ok(rows.into_iter().map(|(_, row)| row).collect())
        }),
        handle(routes::REGISTER_IMAGE, |call, row| {
            Ok(images::register(call.core.context(), call.now, Some(call.operator()), &row)?)
        }),
        handle(routes::REGISTRIES, |call, ()| {
            let cx = call.core.context();
            Ok(registries::registry_logins(cx, &cx.store.view()?)?)
        }),
        handle(routes::SET_LOGIN, |call, ask| {
            Ok(registries::set_login(call.core.context(), call.now, call.requester, &ask)?)
        }),
        handle(routes::ALERTS, |call, ()| Ok(call.core.notifier().settings())),
        handle(routes::SET_ALERTS, |call, ask| call.core.configure_alerts(call.now, call.operator(), ask)),
        handle(routes::TEST_WEBHOOK, |call, webhook| Ok(call.core.start_alert_test(call.now, webhook))),
        handle_item(routes::WEBHOOK_TEST, |call, id, ()| Ok(call.core.notifier().test_outcome(id))),
        handle(routes::ROLLOUT, |call, action| call.core.act_on_rollout(call.now, call.operator(), action)),
        handle(routes::WITHOUT, |call, ask| repair(call, &Request::Without(&ask.name))),
        handle(routes::ABANDON_RESTORABLE, |call, ask| repair(call, &Request::AbandonRestorable(&ask.name))),
        handle(routes::ABANDON, |call, ask| repair(call, &Request::Abandon(&ask.name))),
        handle(routes::RECOVERED, |call, ask| {
            let done = repair(call, &Request::Recovered(&ask.name));
            done.map_err(|error| call.core.mark_temporary(call.now, &ask.name, error))
        }),
        handle(routes::ETCD_IDS, |call, ()| Ok(call.core.etcd_ids(call.now)?)),
        handle(routes::RESTORE, |call, order| repair(call, &Request::Restore(&order))),
        handle(routes::UNLOCK, |call, ()| repair(call, &Request::Unlock)),
        handle(routes::THAW, |call, ()| call.core.cluster_thaw(call.now, call.operator())),
        handle(routes::TEARDOWN, |call, ()| Ok(call.core.sources().plan_teardown(call.now)?)),
        handle(routes::TEAR_DOWN, |call, ask| call.core.tear_down(call.now, call.operator(), &ask)),
        handle(routes::OPERATORS, |call, ()| Ok(call.core.list_operators(call.now)?)),
        handle(routes::ADD_OPERATOR, |call, ask| call.core.add_operator(call.now, call.operator(), &ask)),
        handle(routes::REMOVE_OPERATOR, |call, ask| {
            call.core.remove_operator(call.now, call.operator(), ask.key)
        }),
    ]
}

fn install(call: &mut Call<'_>, name: NodeName, ask: Install) -> Result<Installed, OperatorError> {
    let (number, wipe) = call.core.install(call.now, call.operator(), &name, ask.plan)?;
    let wipe = match wipe {
        Wipe::OnlyEmpty => "empty".into(),
        Wipe::Plan(plan) => plan.to_string(),
    };
    Ok(Installed { order: number.to_string(), wipe })
}

/// A repair sends no command to a node, so there is no command number to return.
fn repair(call: &mut Call<'_>, request: &Request<'_>) -> Result<(), OperatorError> {
    call.core.request(call.now, call.operator(), request).map(drop)
}

fn undeclared((mac, machine): &(Mac, UndeclaredMachine)) -> UndeclaredPart {
    let unix_ms = machine.last.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
    UndeclaredPart {
        mac: mac.to_string(),
        firmware: machine.firmware.to_string(),
        times: machine.times,
        last_unix_ms: u64::try_from(unix_ms).unwrap_or(0),
    }
}
