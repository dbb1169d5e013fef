//! Tests `muster upgrade` with the real service and a simulated GitHub, without nodes.

use crate::support::home::{Home, config};
use crate::support::lan::QuietLan;
use crate::support::releases::{GitHub, KATA_DATA};
use rig::webhook::MockWebhook;
use serde_json::{Value, json};
use std::fs;
use std::net::Ipv4Addr;

const CHANNELS: &str = "v1-release/channels";
const KATA_LIST: &str = "repos/kata-containers/kata-containers/releases";

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn updates_are_reported_posted_and_written_and_a_missing_answer_is_unknown() {
    let lan = QuietLan::with(&[]);
    let old_digest = "1".repeat(64);
    let kata = format!("[kata]\nversion = \"4.0.0\" # mine\nsha256.x86_64 = \"{old_digest}\"\n");
    let old = config("lab").replace("v1.36.3", "v1.36.2") + &kata;
    let home = Home::new(&old);
    let muster = home.serve(lan.provisioner());
    let github = lan.provisioner().run(GitHub::start).join().unwrap();
    let webhook = MockWebhook::on_host(lan.provisioner(), Ipv4Addr::LOCALHOST);
    fs::write(home.path("ca.pem"), &github.certificate).unwrap();
    fs::write(home.path("url"), webhook.slack_url()).unwrap();
    muster.must(&["alerts", "enable", "--provisioner-only", "--webhook-file", "url"]);
    let upgrade = |options: &str, code| {
        let mut command = muster.muster(&["upgrade"]);
        command
            .args(options.split_whitespace())
            .env("HTTPS_PROXY", &github.proxy)
            .env("NO_PROXY", "127.0.0.1");
        let output = command.env("SSL_CERT_FILE", home.path("ca.pem")).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{options}: {said}");
        said
    };
    let publish =
        |path: &str, text: &str| github.set(|state| drop(state.files.insert(path.into(), text.into())));
    let is_unknown = |said: String| said.matches("unknown").count() == 2 && !said.contains("up to date");

    assert!(is_unknown(upgrade("--yes --mirror http://127.0.0.1:1", 1)));
    for (channels, kata) in [("<html>", "<html>"), (r#"{"data": []}"#, "[]")] {
        publish(CHANNELS, channels);
        publish(KATA_LIST, kata);
        assert!(is_unknown(upgrade("--check", 1)));
    }
    publish(
        CHANNELS,
        r#"{"data": [{"id": "v1.37"}, {"id": "v1.36", "type": "channel", "latest": "v1.36.3+k3s1"}]}"#,
    );
    let data: Value = serde_json::from_slice(&github.state.lock().unwrap().files[KATA_DATA]).unwrap();
    let release =
        |tag, early| json!({"tag_name": tag, "draft": false, "prerelease": early, "assets": data["assets"]});
    publish(KATA_LIST, &json!([release("4.1.1", true), release("4.1.0", false)]).to_string());
    github.set(|state| state.is_rate_limited = true);
    let said = upgrade("--check", 1);
    assert!(said.contains("rate limit") && is_unknown(said));
    github.set(|state| state.is_rate_limited = false);

    let said = upgrade("--check --notify -o json", 6);
    let report: Value = serde_json::Deserializer::from_str(&said).into_iter().next().unwrap().unwrap();
    assert_eq!(report["k3s"]["action"], json!({"kind": "roll-out", "version": "v1.36.3+k3s1"}));
    assert_eq!(
        json!([report["kata"]["minor"], report["kata"]["action"], report["kata"]["notes"]]),
        json!(["4.1.0", null, []])
    );
    assert!(webhook.bodies().concat().contains("k3s: v1.36.3+k3s1"));

    let file = muster.config_file();
    fs::write(&file, format!("{old}require = 'files'\n")).unwrap();
    assert!(upgrade("--yes", 1).contains("other changes"));
    fs::write(&file, &old).unwrap();
    upgrade("", 2);
    assert_eq!(fs::read_to_string(&file).unwrap(), old);

    // Without nodes, the last step fails. The second run repeats only that one.
    assert!(upgrade("--yes --minor", 3).contains("(muster fetch)"));
    let digest = data["assets"][0]["digest"].as_str().unwrap().trim_start_matches("sha256:");
    let new = old.replace("v1.36.2", "v1.36.3").replace("4.0.0", "4.1.0").replace(&old_digest, digest);
    assert_eq!(fs::read_to_string(&file).unwrap(), new);
    assert_eq!(muster.must(&["config", "show"]).trim(), new.trim());
    let said = upgrade("", 3);
    assert!(said.contains("(muster verify)") && said.matches("==>").count() == 1, "{said}");
    let posts = webhook.bodies().len();
    assert_eq!(upgrade("--check --notify", 0).matches("up to date").count(), 2);
    assert_eq!(webhook.bodies().len(), posts);
}
