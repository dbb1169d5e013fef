//! Fault test `joins`: the installed machine becomes a ready worker of a cluster whose servers run in containers.

use super::Passed;
use super::machine::{AGENT, passed};
use crate::site::Site;
use anyhow::{Result, ensure};
use serde_json::json;

pub(super) fn run_test(site: &mut Site) -> Result<Passed> {
    site.be_installed()?;
    let seen = site.see("the whole cluster is ready", AGENT, |answer, _| {
        answer.source == "provisioner" && answer.is_settled()
    })?;
    let evidence = seen.evidence().unwrap_or_default();
    ensure!(evidence.node.is_some_and(|node| node.ready), "it reports ready, but its Node is not Ready");
    if site.vm().spec().display {
        site.vm().wait_screen("READY", AGENT)?;
    }
    let answer = &site.last;
    let voters = answer.etcd.iter().flat_map(|etcd| &etcd.members).filter(|member| !member.learner).count();
    let servers = answer.machines.iter().filter(|machine| machine.role.as_deref() == Some("server")).count();
    ensure!(voters == servers, "{servers} servers, but {voters} voters in etcd");
    passed(format!("its Node is Ready; servers: {servers}"), json!({ "voters": voters }))
}
