use super::super::local::ask_gate;
use super::super::record::read_datastore;
use super::super::refusal::GateRefusal;
use super::super::restore::failure;
use super::super::tests::{give, pass, text};
use super::super::{GRANT, GateError, config};
use super::*;
use crate::node::k3s::files::K3S;
use crate::node::k3s::snapshot_file::tests::{opened, sealed};
use crate::node::k3s::snapshot_file::{SNAPSHOT, load};
use crate::testing::{Cluster, node, sample_of, scratch, write_program};
use muster_protocol::grant::Start;
use muster_protocol::ids::{Digest, Number};
use muster_protocol::keys::SecretKey;
use muster_protocol::sealed::Secret;

/// It notes what it was given, writes a database, and ends with this status.
fn put_k3s(root: &Root, status: u8) {
    let script = format!(
        "#!/bin/sh\ncd {}\ncp \"${{3#*=}}\" got && cp .{} token && test ! -e .{DB}/etcd || exit 9\n\
         printf %s \"$K3S_TOKEN\" > variable && echo \"$@\" > arguments\n\
         mkdir -p .{DB}/etcd/member/wal && echo x > .{DB}/etcd/member/wal/0\necho it says why >&2\nexit {status}\n",
        root.as_path().display(),
        config::TOKEN
    );
    write_program(root, K3S, script.as_bytes());
}

#[tokio::test]
async fn an_empty_server_starts_from_the_snapshot_of_its_grant_and_begins_again_after_a_failure() {
    let cluster = Cluster::new();
    let ((lost, kept), root) = (sealed(&cluster, b"all objects"), node(&cluster, 2));
    let (keys, file) = (opened(&lost, &cluster, &kept), lost.read(SNAPSHOT).unwrap().unwrap());
    let (id, me) = (cluster.trust.cluster, cluster.node(2).public());
    let for_me = keys.seal(id, me.fingerprint(), &me, &mut system_rng()).unwrap();
    let from = FromSnapshot { digest: Digest::of(&file), bytes: file.len() as u64, keys: for_me };
    let start = Start::Restore { nonce: [3; 16], installation: Number::default(), from: from.clone() };
    give(&root, &cluster, &cluster.grant(2, 30, start));
    let local = || LocalState::read(&root).unwrap();
    assert_eq!(local().missing_snapshot(&root), Some(from.clone()));
    assert!(ask_gate(&root, &local()).is_err_and(|refused| !refused.wants_grant));
    root.write(&downloaded(&from), &file, 0o600).unwrap();
    assert_eq!(ask_gate(&root, &local()), Ok(()));

    put_k3s(&root, 1);
    assert!(matches!(pass(&root).await, Err(GateError::Restore(_))));
    assert!(failure(&root).unwrap().message.contains("it says why"));
    assert!(read_datastore(&root).data.is_empty() && !root.exists(PLAIN));
    let grant = root.read(GRANT).unwrap().unwrap();
    root.remove(GRANT).unwrap();
    let half_restored = pass(&root).await;
    assert!(matches!(half_restored, Err(GateError::Refused(GateRefusal::NoGrant))), "{half_restored:?}");

    root.write(GRANT, &grant, 0o600).unwrap();
    put_k3s(&root, 0);
    pass(&root).await.unwrap();
    assert_eq!(text(&root, "/got"), "all objects");
    let token = Token::parse(&keys.server_token).unwrap();
    assert_eq!([text(&root, "/token"), text(&root, "/variable")], [token.password(); 2]);
    assert!(!text(&root, "/arguments").contains(token.password()));
    assert_eq!(text(&root, config::TOKEN), keys.server_token);
    assert_eq!(local().tokens(&root).open(Secret::AgentToken).unwrap().text(), keys.agent_token);
    assert!(!text(&root, config::CONFIG).contains("cluster-init") && read_datastore(&root).data.wal);
    assert!([PLAIN, GRANT, RESTORING, &downloaded(&from)].iter().all(|path| !root.exists(path)));
}

#[test]
fn the_snapshot_of_an_earlier_release_is_verified_and_decrypted() {
    for commit in ["1d96fe6c", "d9ec3ee4"] {
        let (node, to) = (sample_of(commit, "nodes/mini-pc-1"), scratch());
        let cluster = node.trust().unwrap().unwrap().cluster;
        let bytes = load(&node.path(SNAPSHOT), cluster).unwrap().unwrap().snapshot.bytes;
        let hex = text(&sample_of(commit, "muster/state"), "/keys/recovery.key");
        let seed = std::array::from_fn(|at| u8::from_str_radix(&hex[2 * at..][..2], 16).unwrap());
        let file = File::open(node.path(SNAPSHOT)).unwrap();
        let (keys, _) = read_box(0, bytes, |into, at| file.read_exact_at(into, at)).unwrap().unwrap();
        let keys = SnapshotKeys::open(&keys, cluster, &SecretKey::from_seed(seed)).unwrap();
        decrypt(cluster, &keys, &node.path(SNAPSHOT), &to.path("/plain")).unwrap();
    }
}
