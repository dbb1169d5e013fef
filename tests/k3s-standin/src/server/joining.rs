//! Joins a cluster: asks another server each second, without a limit, until it adds this member.
//!
//! The real k3s adds itself over gRPC at port 2379 of any member. Here the other server does it, at
//! `/v1-k3s/standin/member-add`.

use crate::base::faults::Fault;
use crate::base::http::{Ask, Client, HttpError, basic};
use crate::base::log;
use crate::etcd::config::{Initial, Member};
use crate::etcd::listed::{DbInfo, Listed};
use crate::server::state::K3s;
use hyper::Method;
use hyper::body::Bytes;
use k3s_model::join::{JoinStep, decide_join};
use k3s_model::texts;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(1);
const ADD_LIMIT: Duration = Duration::from_secs(20);

/// Why joining has failed for good.
#[derive(Debug, thiserror::Error)]
pub enum JoinRefused {
    #[error("{}: {}", texts::JOIN_FAILED, texts::DUPLICATE_NAME)]
    Duplicate,
    #[error("{text}: {0}", text = texts::JOIN_FAILED)]
    Other(String),
}

/// The result of one attempt to join.
enum Attempt {
    Joined(Initial),
    Wait(String),
    Refused(JoinRefused),
}

pub async fn join(k3s: &K3s, server: &Client) -> Result<Initial, JoinRefused> {
    loop {
        match attempt(k3s, server).await {
            Attempt::Joined(initial) => return Ok(initial),
            Attempt::Wait(why) => log::info(&why),
            Attempt::Refused(why) => return Err(why),
        }
        tokio::time::sleep(PERIOD).await;
    }
}

async fn attempt(k3s: &K3s, server: &Client) -> Attempt {
    let credentials = basic("server", &k3s.secrets.server);
    let headers: &[(&str, &str)] = &[("authorization", &credentials)];
    let ask = Ask { method: Method::GET, path: "/db/info", headers, body: Bytes::new() };
    let listed = match server.send(&ask, Duration::from_secs(5)).await {
        Ok(reply) if reply.status == 200 => match serde_json::from_slice::<DbInfo>(&reply.body) {
            Ok(info) => info.members,
            Err(e) => return wait_for_list(&e.to_string()),
        },
        Ok(reply) => return wait_for_list(&reply.message()),
        Err(e) => return wait_for_list(&e.to_string()),
    };
    let name = k3s.member_name.borrow().clone();
    let members: Vec<_> = listed.iter().map(Listed::to_model).collect();
    let me = Member { name: &name, ip: &k3s.ip };
    match decide_join(&members, &k3s.node, &name, &k3s.ip) {
        JoinStep::Duplicate => Attempt::Refused(JoinRefused::Duplicate),
        JoinStep::Alone => {
            log::info("Starting etcd for new cluster");
            Attempt::Joined(Initial::New)
        }
        JoinStep::GoOn { cluster } => started(cluster),
        JoinStep::Add { mut cluster } => {
            let url = me.peer_url();
            log::info(&format!("Adding member {name}={url} to etcd cluster {:?}", shown(&cluster)));
            match add(server, headers, &url).await {
                Ok(()) => {
                    if k3s.faults.is_on(Fault::JoinStopsAfterAdd) {
                        log::info("stand-in: stopped after the member add, because of a test's fault");
                        std::future::pending::<()>().await;
                    }
                    cluster.push((name.clone(), url));
                    started(cluster)
                }
                Err(attempt) => attempt,
            }
        }
    }
}

fn started(cluster: Vec<(String, String)>) -> Attempt {
    log::info(&format!("Starting etcd to join cluster with members {:?}", shown(&cluster)));
    Attempt::Joined(Initial::Existing(cluster))
}

fn shown(cluster: &[(String, String)]) -> Vec<String> {
    cluster.iter().map(|(name, url)| format!("{name}={url}")).collect()
}

async fn add(server: &Client, headers: &[(&str, &str)], url: &str) -> Result<(), Attempt> {
    let ask = Ask {
        method: Method::POST,
        path: "/v1-k3s/standin/member-add",
        headers,
        body: Bytes::from(url.to_owned()),
    };
    match server.send(&ask, ADD_LIMIT).await {
        Ok(reply) if reply.status == 200 => Ok(()),
        Ok(reply) => Err(refused(&reply.message())),
        Err(HttpError::TimedOut) => Err(Attempt::Wait(texts::ADD_TIMED_OUT.to_owned())),
        Err(e) => Err(wait_for_list(&e.to_string())),
    }
}

/// Treats etcd's answers as k3s does: it waits after two of them, tries again after a time-out, and else gives up.
fn refused(message: &str) -> Attempt {
    let waits = [texts::TOO_MANY_LEARNERS, texts::UNHEALTHY];
    if waits.contains(&message) {
        Attempt::Wait(format!("{}: {message}", texts::WAITING_TO_JOIN))
    } else if message.contains("timed out") || message.contains("deadline") || message == texts::NO_LEADER {
        Attempt::Wait(texts::ADD_TIMED_OUT.to_owned())
    } else {
        Attempt::Refused(JoinRefused::Other(message.to_owned()))
    }
}

fn wait_for_list(why: &str) -> Attempt {
    Attempt::Wait(format!("{}: {}: {why}", texts::WAITING_FOR_LIST, texts::LIST_FROM_SERVER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_waiting_texts_are_the_recorded_ones() {
        let recorded = include_str!("../../fixtures/logs/texts.txt");
        let Attempt::Wait(text) = refused(texts::TOO_MANY_LEARNERS) else { panic!("not waiting") };
        assert!(recorded.contains(&text));
        let why = "Internal error occurred: failed to get etcd MemberList: context deadline exceeded";
        let Attempt::Wait(text) = wait_for_list(why) else { panic!("not waiting") };
        assert!(recorded.contains(&text));
        assert!(recorded.contains(&JoinRefused::Duplicate.to_string()));
    }

    #[test]
    fn any_other_refusal_ends_the_join() {
        assert!(matches!(refused(texts::MEMBER_EXISTS), Attempt::Refused(_)));
        assert!(matches!(refused(texts::REQUEST_TIMED_OUT), Attempt::Wait(_)));
    }
}
