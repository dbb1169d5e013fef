//! k3s's certificates. They last a year, and k3s renews them only when it starts, in their last 120 days (older releases:
//! 90). From then on it warns about them in Kubernetes' events. So a node restarts its k3s soon after. Its pods go on
//! running.

use crate::clock::date;
use crate::node::k3s::units::unit;
use crate::state::Root;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::Role;
use muster_protocol::manifest::Manifest;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_cert::certificate::Certificate;
use x509_cert::der::Decode;

const DAY_S: u64 = 86_400;
/// The status warns this long before they end. By then, a restart should have renewed them.
const WARN_S: u64 = 60 * DAY_S;
/// Servers restart one after the other. Each gets a turn of this length, and so does each group of workers.
const TURN_S: u64 = 600;
const WORKER_GROUPS: usize = 8;

const KUBELET: &str = "/var/lib/rancher/k3s/agent/client-kubelet.crt";
/// k3s makes its other certificates together with these. Only named files count, because k3s leaves files of older
/// releases in this directory, and its CAs last ten years.
const SERVER: [&str; 3] = [
    "/var/lib/rancher/k3s/server/tls/client-kube-apiserver.crt",
    "/var/lib/rancher/k3s/server/tls/serving-kube-apiserver.crt",
    "/var/lib/rancher/k3s/server/tls/etcd/peer-server-client.crt",
];

/// When the first one ends, as Unix time. `None` before k3s has made them.
pub(crate) fn end(root: &Root, role: Role) -> Option<u64> {
    let server = match role {
        Role::Server => &SERVER[..],
        Role::Worker => &[],
    };
    server.iter().chain([&KUBELET]).filter_map(|path| end_of(&root.read(path).ok()??)).min()
}

fn end_of(pem: &[u8]) -> Option<u64> {
    // k3s writes its CA's certificate after its own.
    let certificate = CertificateDer::from_pem_slice(pem).ok()?;
    let certificate = Certificate::from_der(&certificate).ok()?;
    Some(certificate.tbs_certificate().validity().not_after.to_unix_duration().as_secs())
}

/// How long before their end this k3s surely renews them.
fn renewed_before(version: &str) -> u64 {
    let numbers = version.trim_start_matches('v').split(['.', '+', '-']).map_while(|part| part.parse().ok());
    let first_patch = match numbers.clone().nth(1) {
        Some(..30) | None => u32::MAX,
        Some(30) => 13,
        Some(31) => 9,
        Some(32) => 5,
        Some(33) => 1,
        Some(_) => 0,
    };
    if numbers.clone().nth(2) >= Some(first_patch) { 115 * DAY_S } else { 85 * DAY_S }
}

/// Whether this node may restart its k3s now, to renew them.
pub fn is_turn(end: u64, manifest: &Manifest, now_s: u64) -> bool {
    let servers = &manifest.k3s.servers;
    let group = || manifest.node.as_str().bytes().map(usize::from).sum::<usize>() % WORKER_GROUPS;
    let server = servers.iter().position(|(name, _)| *name == manifest.node);
    let place = server.unwrap_or_else(|| servers.len() + group());
    let turn = now_s / TURN_S % (servers.len() + WORKER_GROUPS) as u64;
    // Clocks differ, and whoever restarts late needs its time, too. So the second half of each turn stays free.
    let is_early = now_s % TURN_S < TURN_S / 2;
    end < now_s + renewed_before(&manifest.k3s.version) && turn == place as u64 && is_early
}

/// Why this node needs a restart soon.
pub(crate) fn problem(end: u64, manifest: &Manifest, now_s: u64) -> Option<Hinted> {
    let date = date(end);
    match end.checked_sub(now_s) {
        Some(left) if left > WARN_S => None,
        Some(_) => Some(Hinted::new(
            format!("k3s's certificates expire on {date}"),
            format!("muster node reboot {}", manifest.node),
        )),
        // The provisioner refuses to restart a server while the others do not answer.
        None => Some(Hinted::new(
            format!("k3s's certificates expired on {date}"),
            format!("run `systemctl restart {}` on this node", unit(manifest.role)),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, scratch};
    use std::time::Duration;

    const DAY: u64 = 86_400;

    /// Writes a certificate that ends then.
    fn write(root: &Root, path: &str, end_s: u64) {
        let mut params = rcgen::CertificateParams::new(vec![]).unwrap();
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(end_s);
        let key = rcgen::KeyPair::generate().unwrap();
        root.write(path, params.self_signed(&key).unwrap().pem().as_bytes(), 0o600).unwrap();
    }

    #[test]
    fn never_two_servers_restart_together_and_each_has_its_turn() {
        let end = 20_807 * DAY;
        let nodes = [1, 2, 3, 4].map(|n| Cluster::new().manifest(n));
        let turns = |day: u64| {
            let times = (0..DAY / TURN_S).map(|turn| day * DAY + turn * TURN_S);
            let who =
                |now_s| nodes.iter().filter(move |node| is_turn(end, node, now_s)).map(|node| &node.node);
            times.map(|now_s| who(now_s).collect::<Vec<_>>()).collect::<Vec<_>>()
        };
        assert!(turns(20_807 - 120).iter().all(Vec::is_empty), "k3s would not renew them yet");
        let turns = turns(20_807 - 114);
        assert!(turns.iter().all(|who| who.len() <= 1), "{turns:?}");
        assert!(nodes.iter().all(|node| turns.iter().filter(|who| who.contains(&&node.node)).count() >= 13));
    }

    #[test]
    fn each_release_of_k3s_renews_at_its_own_time() {
        for (early, late) in [("v1.33.1+k3s1", "v1.33.0+k3s1"), ("v1.30.13+k3s1", "v1.30.12+k3s1")] {
            assert_eq!([early, late].map(|version| renewed_before(version) / DAY), [115, 85]);
        }
        let others = ["v1.36.3+k3s1", "v1.34.0-rc1+k3s1", "v1.29.15+k3s1", "my-own"];
        assert_eq!(others.map(|version| renewed_before(version) / DAY), [115, 115, 85, 85]);
    }

    #[test]
    fn two_servers_whose_clocks_differ_have_no_turn_together() {
        let end = 20_807 * DAY;
        let nodes = [1, 2, 3].map(|n| Cluster::new().manifest(n));
        let start = end - 80 * DAY;
        for now_s in start..start + 20 * TURN_S {
            let clocks = nodes.iter().zip([0, 60, 240]);
            let who = clocks.filter(|(node, ahead_s)| is_turn(end, node, now_s + ahead_s)).count();
            assert!(who <= 1, "{now_s}");
        }
    }

    #[test]
    fn the_first_certificate_that_ends_is_told_sixty_days_before() {
        let root = scratch();
        let (server, worker) = (Cluster::new().manifest(1), Cluster::new().manifest(4));
        let problem = |root, manifest: &Manifest, now_s| {
            problem(end(root, manifest.role)?, manifest, now_s).map(Hinted::one_line)
        };
        assert_eq!(problem(&root, &server, 0), None, "k3s has not started yet");
        // 2026-12-20.
        let end = 20_807 * DAY;
        write(&root, SERVER[0], end);
        write(&root, SERVER[2], end + DAY);
        write(&root, KUBELET, end + 300 * DAY);
        assert_eq!(problem(&root, &server, end - 61 * DAY), None);
        assert_eq!(
            problem(&root, &server, end - 59 * DAY).unwrap(),
            "k3s's certificates expire on 2026-12-20 (hint: muster node reboot mini-pc-1)"
        );
        assert_eq!(problem(&root, &worker, end), None, "a worker uses only its kubelet's");
        let ended = problem(&root, &server, end + 1).unwrap();
        assert!(ended.contains("expired on 2026-12-20") && ended.contains("restart k3s.service"), "{ended}");
        root.write(SERVER[0], b"no certificate", 0o600).unwrap();
        assert!(problem(&root, &server, end - 59 * DAY).unwrap().contains("2026-12-21"));
    }
}
