//! Administrators, readers and removed keys, on every route and with the commands.

use crate::support::api::{LIMIT, Served};
use crate::support::home::{Home, config};
use muster::api::routes::AGENT_ROUTES;
use muster::serve::operator_api::ENDPOINTS;
use muster_identity::http::Client;
use muster_protocol::keys::SecretKey;
use serde_json::json;
use std::os::unix::fs::PermissionsExt;

/// Sends an empty request to every route, and returns those whose reply `is_meant` accepts.
pub(crate) async fn list_routes(client: &mut Client, is_meant: fn(u16, &str) -> bool) -> Vec<String> {
    let typed = ENDPOINTS.iter().map(|it| (it.method.clone(), &*it.pattern));
    let mut found = Vec::new();
    for (method, pattern) in typed.chain(AGENT_ROUTES.iter().map(|(path, _)| (hyper::Method::POST, *path))) {
        let route = format!("{method} {pattern}");
        let reply = client
            .request(method, &pattern.replace('*', "one"), "application/json", vec![], LIMIT)
            .await
            .unwrap();
        found.extend(is_meant(reply.status, &String::from_utf8_lossy(&reply.body)).then_some(route));
    }
    found
}

#[tokio::test]
async fn every_route_answers_an_administrator_a_reader_and_a_removed_key_as_listed() {
    let served = Served::start().await;
    let key = SecretKey::from_seed([0xb0; 32]);
    let all = ENDPOINTS.iter().map(|it| format!("{} {}", it.method, it.pattern)).collect();
    let status = ["GET /v1/status", "GET /v1/uptime", "GET /v1/roster"].map(String::from).to_vec();
    let mut client = served.operator_with(&key);
    for (access, allowed) in [("administrator", all), ("reader", status)] {
        let add = json!({ "name": "bob", "key": key.public(), "access": access });
        assert_eq!(served.post_json("/v1/operators", &add.to_string()).await.status, 200);
        assert_eq!(list_routes(&mut client, |status, _| status != 403).await, allowed, "{access}");

        let remove = json!({ "key": key.public().fingerprint() });
        assert_eq!(served.post_json("/v1/operators/remove", &remove.to_string()).await.status, 200);
        assert!(client.is_connected());
        assert_eq!(list_routes(&mut client, |status, _| status != 403).await, [""; 0], "removed {access}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_colleague_imports_one_file_and_reads_the_status_until_the_key_is_removed() {
    let served = Served::start().await;
    let owner = Home::of_operator(&served);
    let laptop = Home::before_init(&config("lab"));
    let expect = |home: &Home, line: &str, code: i32, text: &str| {
        let line = format!("{line} --server {}", served.at);
        let (got, stdout, stderr) = home.run(&line.split(' ').collect::<Vec<_>>());
        assert!(got == code && format!("{stdout}{stderr}").contains(text), "{line}: {got}\n{stdout}{stderr}");
    };
    expect(&owner, "operator add rita --read-only", 0, "muster operator import lab-rita.operator");
    let file = owner.path("lab-rita.operator");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    expect(&owner, "operator add bob --file lab-rita.operator", 1, "no operator was added");
    expect(&owner, "operator add rita --file second", 1, "exists already");
    assert!(!owner.path("second").exists());
    expect(&owner, "operator import lab-rita.operator", 1, "already have another key");

    let text = std::fs::read_to_string(file).unwrap();
    std::fs::write(laptop.path("cut"), &text[..200]).unwrap();
    expect(&laptop, "operator import cut", 2, "not a complete file");
    std::fs::write(laptop.path("mailed"), text.replace('\n', "\r\n")).unwrap();
    expect(&laptop, "operator import mailed", 0, "is installed");
    expect(&laptop, "status", 0, "unseen");
    expect(&laptop, "status --wait --timeout 0", 5, "one is unseen");
    for line in ["admission close", "operator add eve", "cluster destroy --confirm lab"] {
        expect(&laptop, line, 4, "read-only");
    }

    expect(&owner, "operator list", 0, "rita   reader");
    expect(&owner, "operator remove alice", 1, "last administrator");
    expect(&owner, "operator remove bob", 3, "no operator `bob`");
    expect(&owner, "operator remove rita", 0, "SSH key");
    expect(&laptop, "status --wait", 4, "not authorized");
    expect(&owner, "cluster status", 0, "alice  reader rita removed");
    expect(&owner, "operator add bob", 0, "administrator bob");
    expect(&owner, "operator remove alice", 2, "your own key");
    expect(&owner, "operator remove alice --yes", 0, "kubeconfig");
}
