//! Reads from Kubernetes every 200 ms. If a server does not answer, the next one is asked.

use super::api::Api;
use crate::provisioner::Provisioner;
use crate::wait::Repeating;
use anyhow::Result;
use std::net::Ipv4Addr;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(200);
/// How long a server has for a read. etcd may have to elect a leader meanwhile.
const LIMIT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Reads {
    pub answered: usize,
    /// No server answered these.
    pub failed: usize,
}

pub fn start(provisioner: &Provisioner, servers: &[Ipv4Addr]) -> Result<Repeating<Reads>> {
    let (api, mut servers) = (Api::new(provisioner)?, servers.to_vec());
    Ok(Repeating::start(&provisioner.netns, PAUSE, Reads::default(), move |reads| {
        match servers.iter().position(|server| api.get(*server, "/api/v1/nodes", LIMIT).is_some()) {
            Some(at) => {
                servers.rotate_left(at);
                reads.answered += 1;
            }
            None => reads.failed += 1,
        }
    }))
}
