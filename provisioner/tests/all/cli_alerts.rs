//! Tests `muster alerts` with the real service and a mock webhook, without a cluster.

use crate::support::home::{BINARY, Home, config};
use crate::support::lan::QuietLan;
use rig::terminal::Terminal;
use rig::wait::{LIMIT, wait};
use rig::webhook::{MockWebhook, Reply, TOKEN};
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;

const TEST: [&str; 3] = ["alerts", "test", "--provisioner-only"];

#[test]
#[ignore = "slow; needs namespaces, ethtool, nft"]
fn a_webhook_is_tested_before_it_is_saved_and_its_failures_show_without_its_url() {
    let lan = QuietLan::with(&[]);
    let home = Home::new(&config("lab").replace("[provisioner]", "[provisioner]\nuser = \"nobody\""));
    let muster = home.serve_with(lan.provisioner(), "env", &["MUSTER_LOG=trace", BINARY]);
    let mock = MockWebhook::on_host(lan.provisioner(), Ipv4Addr::LOCALHOST);
    let enable = |file| ["alerts", "enable", "--provisioner-only", "--webhook-file", file];
    let url = mock.slack_url();
    assert!(muster.refused(&TEST).contains("hint: muster alerts enable"));
    assert!(muster.refused(&["alerts", "enable"]).contains("hint: --webhook-file"));
    assert!(!muster.refused(&enable(&url)).contains(TOKEN));
    assert!(
        muster.refused(&["alerts", "enable", "--victoria-metrics", "http://a:b@vm"]).contains("password")
    );

    let interrupted = Terminal::start(muster.muster(&["alerts", "enable"])).unwrap();
    wait("it asks", || interrupted.raw().contains("(hidden): "));
    interrupted.enter("\x03");
    assert!(!interrupted.program.wait(LIMIT).unwrap().unwrap().success());

    let terminal = Terminal::start(muster.muster(&["alerts", "enable", "--provisioner-only"])).unwrap();
    for (index, answer) in [TOKEN, &url].into_iter().enumerate() {
        wait("it asks", || terminal.raw().matches("(hidden): ").count() > index);
        terminal.enter(answer);
    }
    assert!(terminal.program.wait(LIMIT).unwrap().unwrap().success(), "{}", terminal.raw());
    assert!(mock.bodies().concat().contains("TEST"));
    assert_eq!(home.state().webhook().metadata().unwrap().mode() & 0o777, 0o600);

    mock.reply_with(Reply::Status(404));
    fs::write(home.path("other"), mock.discord_url()).unwrap();
    assert!(muster.refused(&enable("other")).contains("HTTP status 404"));
    assert_eq!(fs::read_to_string(home.state().webhook()).unwrap(), url);

    let refusal = muster.refused(&TEST);
    let status = home.status(lan.provisioner()).to_string();
    assert!(status.contains("webhook-failing"), "{status}");
    muster.must(&["support-bundle", "--output", "bundle"]);
    let bundle = zstd::decode_all(fs::File::open(home.path("bundle")).unwrap()).unwrap();
    let log = fs::read_to_string(muster.serve_log()).unwrap();
    for text in [terminal.raw(), refusal, status, String::from_utf8_lossy(&bundle).into_owned(), log] {
        assert!(text.contains("webhook") && !text.contains(TOKEN), "{text}");
    }

    // The service answers and stops while the webhook keeps it waiting.
    mock.reply_with(Reply::Never);
    let _waiting = Terminal::start(muster.muster(&TEST)).unwrap();
    wait("the request has arrived", || mock.bodies().len() == 4);
    muster.must(&["alerts", "disable", "--provisioner-only", "--yes"]);
    assert!(!home.state().webhook().exists() && !muster.status_text().contains("cannot post"));
    muster.stop();
}
