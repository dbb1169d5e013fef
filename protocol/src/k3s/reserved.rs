//! Keys of k3s's configuration that `cluster.toml` cannot pass through. The k3s gate also looks for some of them in
//! `config.yaml.d`.

use super::plain;

/// One such key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReservedKey {
    pub key: &'static str,
    pub owner: Owner,
    /// Why it cannot be passed through.
    pub why: &'static str,
    /// What to do instead.
    pub remedy: &'static str,
}

/// Who sets a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// Only the k3s gate: it decides which datastore k3s opens, makes or joins. Also refused in `config.yaml.d`.
    Gate,
    /// Muster writes it.
    Muster,
    /// Nobody, because it does harm.
    Nobody,
}

/// The entry for this key, if it cannot be passed through. A `+` at its end makes no difference.
pub fn reserved(key: &str) -> Option<&'static ReservedKey> {
    let key = plain(key);
    ALL.iter().find(|reserved| reserved.key == key)
}

const fn gate(key: &'static str, why: &'static str, remedy: &'static str) -> ReservedKey {
    ReservedKey { key, owner: Owner::Gate, why, remedy }
}

const fn muster(key: &'static str, why: &'static str, remedy: &'static str) -> ReservedKey {
    ReservedKey { key, owner: Owner::Muster, why, remedy }
}

const fn nobody(key: &'static str, why: &'static str, remedy: &'static str) -> ReservedKey {
    ReservedKey { key, owner: Owner::Nobody, why, remedy }
}

const INIT: &str = "it creates a new cluster; Muster sets it once, for the first server";
const JOIN: &str = "it selects the cluster to join; Muster sets it to a server that it has verified";
const RESET: &str = "it resets the cluster to a single member, which only an operator may do";
const ELSEWHERE: &str = "Muster would check the wrong datastore before it starts k3s";
const TOKEN: &str = "Muster generates k3s's tokens on the first server and distributes them encrypted";
const MACHINE: &str = "Muster sets it from the machine's entry";
const SECRET: &str = "Muster does not encrypt this setting, so anyone on the LAN could read it";
const PORT: &str = "Muster expects k3s on its default ports, and blocks changes while it cannot reach it";
const WHOLE: &str = "Muster expects etcd, the API server and the kubelet on every server";

const RENEWED: &str = "Muster rewrites the configuration before each start";

const TAKE_OUT: &str = "remove it from `extra`";
const ROLE: &str = "remove it from `extra`; every machine with `role = \"server\"` becomes a member";
const ENTRY: &str = "remove it from `extra`; set `name`, `address`, `labels` and `taints` of the machine";
const BY_HAND: &str = "remove it from `extra`; run `k3s server --cluster-reset` manually";
const PLACE: &str = "remove it from `extra`; k3s's data is always in /var/lib/rancher/k3s";
const S3: &str = "reference a Secret with `etcd-s3-config-secret`";

/// All of them. A one-letter key is k3s's short form of the key above it.
pub const ALL: &[ReservedKey] = &[
    gate("cluster-init", INIT, ROLE),
    gate("server", JOIN, ROLE),
    gate("s", JOIN, ROLE),
    gate("cluster-reset", RESET, BY_HAND),
    gate("cluster-reset-restore-path", RESET, BY_HAND),
    gate("datastore-endpoint", ELSEWHERE, "remove it from `extra`; Muster always uses embedded etcd"),
    gate("data-dir", ELSEWHERE, PLACE),
    gate("d", ELSEWHERE, PLACE),
    gate(
        "disable-etcd",
        WHOLE,
        "remove it from `extra`; for a machine without etcd, set `role = \"worker\"`",
    ),
    muster("token", TOKEN, TAKE_OUT),
    muster("t", TOKEN, TAKE_OUT),
    muster("token-file", TOKEN, TAKE_OUT),
    muster("agent-token", TOKEN, TAKE_OUT),
    muster("agent-token-file", TOKEN, TAKE_OUT),
    muster("etcd-snapshot-dir", "Muster looks for snapshots only in k3s's default directory", TAKE_OUT),
    muster("node-name", MACHINE, ENTRY),
    muster("with-node-id", "a Node must have exactly the machine's name", TAKE_OUT),
    muster("node-ip", MACHINE, ENTRY),
    muster("i", MACHINE, ENTRY),
    muster("node-label", MACHINE, ENTRY),
    muster("node-taint", MACHINE, ENTRY),
    muster("config", RENEWED, TAKE_OUT),
    muster("c", RENEWED, TAKE_OUT),
    muster("etcd-expose-metrics", "only the agent on the same machine may read etcd's metrics", TAKE_OUT),
    muster("secrets-encryption", "it is always on; a running cluster cannot change it", TAKE_OUT),
    nobody("etcd-s3-access-key", SECRET, S3),
    nobody("etcd-s3-secret-key", SECRET, S3),
    nobody("etcd-s3-session-token", SECRET, S3),
    nobody("vpn-auth", SECRET, "on adopted machines, use `vpn-auth-file`"),
    nobody("https-listen-port", PORT, TAKE_OUT),
    nobody("supervisor-port", PORT, TAKE_OUT),
    nobody("lb-server-port", PORT, TAKE_OUT),
    nobody("disable-apiserver", WHOLE, TAKE_OUT),
    nobody("disable-agent", WHOLE, TAKE_OUT),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_is_listed_once_with_a_reason_and_a_remedy() {
        for (at, reserved) in ALL.iter().enumerate() {
            assert!(!ALL[..at].iter().any(|earlier| earlier.key == reserved.key), "{}", reserved.key);
            assert!(!reserved.why.is_empty() && !reserved.remedy.is_empty(), "{}", reserved.key);
            assert_eq!(plain(reserved.key), reserved.key);
        }
    }

    #[test]
    fn a_plus_after_a_key_makes_no_difference() {
        assert_eq!(reserved("cluster-init+"), reserved("cluster-init"));
        assert_eq!(reserved("server").map(|reserved| reserved.owner), Some(Owner::Gate));
        assert_eq!(reserved("etcd-s3-secret-key+").map(|reserved| reserved.owner), Some(Owner::Nobody));
        for free in ["", "+", "disable", "kubelet-arg+", "server-side", "serve"] {
            assert_eq!(reserved(free), None, "{free}");
        }
    }
}
