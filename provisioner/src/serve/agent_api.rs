//! The requests of agents. One that cannot be read is answered with status 400 and the reason.

use super::answer::{Answer, OCTETS, failed};
use crate::api::routes::AgentRoute;
use crate::context::{Now, Requester};
use crate::core::{Core, CoreError};
use muster_protocol::hello::Hello;
use muster_protocol::removal::EraseReport;
use muster_protocol::sync::{Claim, Report, SyncRequest};
use muster_protocol::wire::{self, Undecodable, Wire};

pub(super) fn respond(
    core: &mut Core,
    now: Now,
    requester: &Requester,
    route: AgentRoute,
    body: &[u8],
) -> Answer {
    let answered = match route {
        AgentRoute::Hello => ask(body, |hello: Hello| core.hello(now, requester, &hello)),
        AgentRoute::Claim => ask(body, |claim: Claim| core.claim(now, requester, &claim)),
        AgentRoute::Report => ask(body, |report: Report| core.report(now, requester, &report)),
        AgentRoute::Sync => ask(body, |request: SyncRequest| core.sync(now, requester, &request)),
        AgentRoute::Erase => ask(body, |report: EraseReport| core.report_erase(now, requester, &report)),
    };
    let why = match answered {
        Ok(answer) => return answer,
        Err(Undecodable::TooNew { .. }) => match core.note_newer_agent(now, requester) {
            Ok(why) => why.to_owned(),
            Err(error) => return failed(&error),
        },
        Err(why) => why.to_string(),
    };
    Answer { status: 400, content_type: "text/plain", body: why.into_bytes() }
}

fn ask<Q: Wire, A: Wire>(
    body: &[u8],
    act: impl FnOnce(Q) -> Result<A, CoreError>,
) -> Result<Answer, Undecodable> {
    Ok(match act(wire::decode(body)?) {
        Ok(said) => Answer { status: 200, content_type: OCTETS, body: wire::encode(&said) },
        Err(error) => failed(&error),
    })
}
