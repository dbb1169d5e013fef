//! `muster upgrade` and `muster apply` leak no password, and give true exit codes.

use crate::support::api::{ONE, Served, ask, cluster_toml, hello, order_for, status};
use crate::support::home::Home;
use muster_protocol::hello::{Answer, Hello, HighestSeen, MarkerSummary};
use muster_protocol::ids::Digest;
use muster_protocol::keys::SecretKey;
use muster_protocol::status::{K3sSeen, State};
use muster_protocol::sync::{SyncReply, SyncRequest};
use muster_protocol::system::{OtherState, OtherSystem, SystemId, SystemSeen, SystemsSeen};
use rig::webhook::MockWebhook;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};

const WORKER: &str = "[[machine]]\nname = 'two'\nclass = 'generic'\nrole = 'worker'\nmac = ['02:00:00:00:00:02']\ninstall = 'auto'\n";

/// It wants a login, and lists a newer k3s with this HTTP status.
fn start_mirror(status: u16) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let at: SocketAddr = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let status = if head.contains("Basic ") { status } else { 401 };
            let body = r#"{"data": [{"latest": "v1.36.4+k3s1"}]}"#;
            let head = format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}", body.len());
            let _gone = write!(stream, "{head}\r\n\r\n{body}");
        }
    });
    format!("http://bot:MirrorPassword@{at}")
}

async fn start(more: &str) -> (Served, Home) {
    let served = Served::with(&format!("{ONE}{WORKER}")).await;
    let home = Home::of_operator(&served);
    std::fs::write(home.path("cluster.toml"), cluster_toml("lab", "lo") + ONE + WORKER + more).unwrap();
    (served, home)
}

fn run(served: &Served, home: &Home, line: &str) -> (i32, String) {
    let (code, out, err) = home.run(&Vec::from_iter(format!("{line} --server {}", served.at).split(' ')));
    (code, out + &err)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_notice_has_no_password() {
    let (served, home) = start("").await;
    let webhook = MockWebhook::on_loopback();
    let settings = serde_json::json!({"webhook": webhook.slack_url(), "install_pending": false});
    assert_eq!(served.post_json("/v1/alerts", &settings.to_string()).await.status, 200);
    for (status, expected) in [(200, 6), (503, 1)] {
        let line = format!("upgrade --check --notify --mirror {}", start_mirror(status));
        let (code, said) = run(&served, &home, &line);
        assert_eq!(code, expected, "{said}");
    }
    assert!(!webhook.bodies().concat().contains("MirrorPassword"), "{:#?}", webhook.bodies());
}

/// It has an older image than the registered one.
async fn install_worker(served: &Served) -> SecretKey {
    let key = SecretKey::from_seed([2; 32]);
    let (cluster, order, old) =
        (served.trust.cluster, order_for(served, &key, 2).await.number, Digest([0; 32]));
    let marker = Some(MarkerSummary { cluster, order, installed: true, uki: old, image: old });
    for _ in 0..2 {
        let answer = ask(&mut served.agent(&key), "/agent/hello", &Hello { marker, ..hello(1, 2) }).await;
        assert!(matches!(answer, Ok(Answer::Boot)));
    }
    key
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newer_k3s_ends_a_paused_upgrade_and_a_rejected_image_is_not_proposed() {
    let (served, home) = start("").await;
    let key = install_worker(&served).await;
    let system = |n, version: &str| SystemSeen {
        id: SystemId { uki: Digest([n; 32]), image: Digest([n; 32]) },
        version: Some(version.into()),
        built_at: None,
    };
    let other = Some(OtherSystem { system: system(1, "1"), state: OtherState::Previous, failure: None });
    let mut status = status(&key, State::Ready);
    status.image = Some(Digest([0; 32]));
    status.systems =
        Some(SystemsSeen { running: system(0, "0"), on_trial: false, other, keeps_boot_image: None });
    status.evidence.k3s = Some(K3sSeen {
        version: "v1.36.2+k3s1".into(),
        unit: "active".into(),
        restarts: 0,
        started_ms: None,
    });
    let report = SyncRequest::new(status, HighestSeen::default());
    assert!(ask::<_, SyncReply>(&mut served.agent(&key), "/agent/v1/sync", &report).await.is_ok());
    let (code, said) = run(&served, &home, "rollout pause");
    assert_eq!(code, 0, "{said}");
    let (_, said) = run(&served, &home, &format!("upgrade --check --mirror {}", start_mirror(200)));
    assert!(said.contains("1 was rolled back"), "{said}");
    let (_, said) = run(&served, &home, &format!("upgrade --yes --no-os --mirror {}", start_mirror(200)));
    assert!(said.contains("The paused upgrade resumes") && said.contains("==> Downloading"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_is_off_blocks_no_later_upgrade() {
    let (served, home) = start("").await;
    install_worker(&served).await;
    // It is off from here on, and misses this OS update.
    let (code, said) = run(&served, &home, "apply --system --yes");
    assert_eq!(code, 0, "{said}");
    let line = format!("upgrade --yes --no-os --timeout 30s --mirror {}", start_mirror(200));
    let (code, said) = run(&served, &home, &line);
    assert!(said.contains("==> Downloading"), "it exits with {code}, and has not begun with k3s:\n{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_pipe_is_no_success_of_apply() {
    let (served, home) = start("labels = { zone = 'a' }\n").await;
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut apply = home.local.muster(&["apply", "--yes", "--server", &served.at.to_string()]);
    let status = apply.stdout(writer).status().unwrap();
    let is_applied = run(&served, &home, "config show").1.contains("zone");
    assert_eq!(status.success(), is_applied, "it exits with 0, and has applied nothing");
}
