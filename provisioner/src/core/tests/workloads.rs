//! Tests `[[manifests]]` through the whole core, with servers that share one ledger.

use super::cluster::Servers;
use super::sim::{TOML, World};
use crate::api::apply::{Apply, ApplyPlan};
use crate::api::workloads::{ListedFile, WorkloadUpload};
use crate::core::operator::OperatorError;
use crate::store::saved;
use crate::workloads::packing::pack_text;
use muster_protocol::capability::Capabilities;
use muster_protocol::ids::Digest;
use muster_protocol::workloads::{Ledger, WorkloadJob, WorkloadReport};

struct Site {
    servers: Servers,
    ledger: Ledger,
    capabilities: Capabilities,
}

fn config_text() -> String {
    format!("{TOML}\n[[manifests]]\npath = 'apps'\n")
}

impl Site {
    fn new() -> Self {
        Self { servers: Servers::new(), ledger: Ledger::default(), capabilities: Capabilities::current() }
    }

    /// The files are named by their position.
    fn apply(&mut self, config: String, texts: &[&str]) -> Result<ApplyPlan, OperatorError> {
        let mut manifests = WorkloadUpload::default();
        for (n, text) in texts.iter().enumerate() {
            let digest = Digest::of(text.as_bytes());
            manifests
                .listings
                .entry("apps".into())
                .or_default()
                .push(ListedFile { name: format!("apps/{n}"), digest });
            manifests.contents.insert(digest, pack_text(text).unwrap());
        }
        let world = &mut self.servers.world;
        let now = world.pass(100);
        world.core.apply(now, world.person(), &Apply { text: config, manifests, ..Apply::default() })
    }

    /// Returns the job of server `n`, and the text of its file.
    fn sync(&mut self, n: usize, report: Option<WorkloadReport>) -> Option<(WorkloadJob, String)> {
        let sim = self.servers.sims[n - 1].clone();
        let mut request = sim.request(&format!("s{n}"), self.servers.world.pass(5000).mono_ms);
        request.server = Some(self.servers.first_report());
        request.status.capabilities = Some(self.capabilities.clone());
        request.workloads = report;
        let delivery = self.servers.world.sync(&sim, &request).workloads?;
        let text = String::from_utf8(zstd::decode_all(&*delivery.packed).unwrap_or_default()).unwrap();
        Some((self.servers.world.verified(&delivery.job), text))
    }

    /// Lets server `n` work for over a minute. Returns the texts that Kubernetes has accepted.
    fn work(&mut self, n: usize) -> String {
        let mut applied = String::new();
        let mut report = None;
        let until_ms = self.servers.world.now.mono_ms + 80_000;
        while report.is_some() || self.servers.world.now.mono_ms < until_ms {
            let Some((job, text)) = self.sync(n, report.take()) else { continue };
            let is_valid = text != "#bad";
            if let Some(file) = job.apply.filter(|file| self.ledger.begin(job.id, file)) {
                self.ledger.finish(job.id, &file, is_valid);
                applied.extend(is_valid.then_some(text));
            }
            let outcome = if is_valid { Ok(self.ledger.clone()) } else { Err("it is invalid".into()) };
            report = Some(WorkloadReport { job: job.id, outcome: Some(outcome) });
        }
        applied
    }

    fn conditions(&self) -> String {
        let world = &self.servers.world;
        let all = world.core.status(world.now).unwrap().cluster.conditions.into_iter();
        all.filter(|it| it.code.as_str().starts_with("manifests")).map(|it| it.message).collect()
    }
}

#[test]
fn files_are_applied_in_order_and_again_only_after_a_change_or_a_rewound_etcd() {
    let mut site = Site::new();
    let plan = site.apply(config_text(), &["#a", "#b"]).unwrap();
    assert!(plan.warnings.concat().contains("no trial"), "{plan:?}");
    assert_eq!(site.work(1), "#a#b");
    let snapshot = site.ledger.clone();
    assert_eq!(site.apply(config_text(), &["#a", "#c"]).unwrap().edits.len(), 1);
    assert_eq!(site.conditions(), "applying `apps/1`");
    assert_eq!(site.apply(config_text(), &[]).unwrap().edits, [], "a host without the files");
    assert_eq!(site.work(1), "#c");
    site.servers.world = site.servers.world.restart();
    // The test's world restarts with its first cluster.toml.
    site.apply(config_text(), &[]).unwrap();
    assert_eq!(site.work(1) + &site.conditions(), "");
    site.ledger = snapshot;
    assert_eq!(site.work(1), "#c");

    assert!(site.apply(config_text(), &["#a", "#b"]).unwrap().warnings[0].contains("goes back"));
    assert!(site.apply(TOML.into(), &[]).unwrap().warnings[0].contains("`apps/0` stay in the cluster"));
    assert_eq!(site.servers.world.core.read_workload(Digest::of(b"#a")).unwrap(), None);
}

#[test]
fn a_change_of_a_file_that_was_applied_once_is_only_stored() {
    let mut site = Site::new();
    let config = config_text() + "apply = 'once'";
    site.apply(config.clone(), &["#a"]).unwrap();
    assert_eq!(site.work(1), "#a");
    assert!(site.apply(config, &["#b"]).unwrap().warnings[0].contains("was applied once"));
    assert_eq!(site.work(1), "");
}

#[test]
fn a_refused_file_is_a_condition_and_holds_up_the_later_ones() {
    let mut site = Site::new();
    site.apply(config_text(), &["#a", "#bad", "#c"]).unwrap();
    assert_eq!(site.work(1), "#a");
    assert_eq!(site.conditions(), "s1 cannot apply `apps/1`: it is invalid");
    site.apply(config_text(), &["#a", "#b", "#c"]).unwrap();
    assert_eq!(site.work(1) + &site.conditions(), "#b#c");
}

#[test]
fn another_server_gets_the_job_only_when_the_first_falls_silent() {
    let mut site = Site::new();
    site.apply(config_text(), &["#a"]).unwrap();
    let (job, _) = site.sync(1, None).unwrap();
    assert_eq!(site.sync(1, None).unwrap().0, job, "the reply was lost");
    for _ in 0..6 {
        assert_eq!(site.sync(1, Some(WorkloadReport { job: job.id, outcome: None })), None);
        assert_eq!(site.sync(2, None), None);
    }
    assert_eq!(site.work(2), "#a");
}

#[test]
fn an_older_backup_has_its_files_but_reverts_nothing() {
    let mut site = Site::new();
    site.apply(config_text(), &["#old"]).unwrap();
    let backup = saved::rows(&site.servers.world.view()).unwrap();
    site.apply(config_text(), &["#new"]).unwrap();
    assert_eq!(site.work(1), "#new");
    site.servers.world.core.context().store.write(|tx| saved::insert(tx, &backup)).unwrap().unwrap();
    site.servers.world = site.servers.world.restart();
    assert!(site.servers.world.core.read_workload(Digest::of(b"#old")).unwrap().is_some());
    site.apply(config_text(), &["#old"]).unwrap();
    assert_eq!(site.work(1), "");
    assert!(site.conditions().contains("keeps a newer `apps/0`"));
    assert!(site.apply(config_text(), &["#old again"]).unwrap().warnings[0].contains("overwrites"));
    assert_eq!(site.work(1) + &site.conditions(), "#old again");
}

#[test]
fn the_provisioner_refuses_a_secret_before_anything_changes() {
    let mut site = Site::new();
    let refusal =
        site.apply(config_text(), &["#a", "apiVersion: v1\nkind: Secret\ndata: {a: b}"]).unwrap_err();
    assert!(refusal.to_string().starts_with("apps/1:3: this Secret"), "{refusal}");
    assert_eq!(site.servers.world.core.context().config.workloads, []);
}

#[test]
fn missing_files_and_old_agents_are_named() {
    let mut site = Site::new();
    site.apply(config_text(), &[]).unwrap();
    assert!(site.conditions().contains("does not have `apps` yet"));
    site.apply(config_text(), &["#a"]).unwrap();
    site.capabilities = Capabilities::default();
    assert_eq!(site.sync(1, None), None);
    assert!(site.conditions().contains("agents are too old"));
}

#[test]
fn the_first_server_applies_files_before_its_node_is_ready() {
    let mut site = Site { servers: Servers::initialising(World::ready(), 3), ..Site::new() };
    site.servers.lost = vec!["s1"];
    site.apply(config_text(), &["#cni"]).unwrap();
    assert_eq!(site.work(1), "#cni");
    assert_eq!(site.servers.world.status().cluster.state, "initialising");
}
