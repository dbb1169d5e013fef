//! Decides what a start of k3s does. Only the files on the disk and the config matter.
//!
//! The order is that of k3s: pkg/etcd `Register` (tombstone), pkg/cluster `assignManagedDriver` (WAL directory, then
//! flags), bootstrap (SQLite).

use crate::{config::Config, texts};
use alloc::{format, string::String};
use core::fmt;

/// The files in server/db.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskFacts {
    /// The DIRECTORY db/etcd/member/wal exists. k3s does not look into it.
    pub wal_dir: bool,
    /// That directory holds no file.
    pub wal_empty: bool,
    pub tombstone: bool,
    /// db/state.db, the SQLite datastore.
    pub state_db: bool,
    /// Contents of db/etcd/name.
    pub name_file: Option<String>,
}

/// What one start of k3s does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// There is a WAL, so `cluster-init` and `server:` are ignored.
    ExistingMember,
    NewEtcdCluster,
    Join {
        server: String,
    },
    /// db/etcd is moved to etcd-backup-<unix time>, then as `Join`. k3s does this without a confirmation.
    RejoinAfterTombstone {
        server: String,
    },
    Agent {
        server: String,
    },
    Fatal(FatalStart),
}

/// Why a start fails at once. `Display` is the text in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FatalStart {
    TombstoneWithoutServer,
    /// Only the files of the WAL were deleted, and k3s takes the empty directory for an old member.
    EmptyWal {
        name: String,
    },
    /// k3s would create, use or migrate a SQLite datastore. Muster must never let it, so that is not modelled.
    Sqlite,
    /// This text was not recorded from a real k3s.
    JoinWithoutToken,
    AgentWithoutServer,
    AgentWithoutToken,
}

/// Decides as k3s does.
pub fn decide_start(disk: &DiskFacts, config: &Config) -> Start {
    if config.is_agent {
        return match (&config.server, &config.token) {
            (Some(server), Some(_)) => Start::Agent { server: server.clone() },
            (Some(_), None) => Start::Fatal(FatalStart::AgentWithoutToken),
            (None, _) => Start::Fatal(FatalStart::AgentWithoutServer),
        };
    }
    if disk.tombstone {
        return match &config.server {
            Some(server) => Start::RejoinAfterTombstone { server: server.clone() },
            None => Start::Fatal(FatalStart::TombstoneWithoutServer),
        };
    }
    if disk.wal_dir {
        return if disk.wal_empty {
            Start::Fatal(FatalStart::EmptyWal { name: disk.name_file.clone().unwrap_or_default() })
        } else {
            Start::ExistingMember
        };
    }
    match (&config.server, config.cluster_init) {
        (Some(_), _) if config.token.is_none() => Start::Fatal(FatalStart::JoinWithoutToken),
        _ if disk.state_db => Start::Fatal(FatalStart::Sqlite),
        (Some(server), _) => Start::Join { server: server.clone() },
        (None, true) => Start::NewEtcdCluster,
        (None, false) => Start::Fatal(FatalStart::Sqlite),
    }
}

impl fmt::Display for FatalStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::TombstoneWithoutServer => format!(
                "preparing server: failed to start supervisor listener: {}",
                texts::TOMBSTONE_WITHOUT_SERVER
            ),
            Self::EmptyWal { name } => format!(
                "starting kubernetes: failed to start cluster: start managed database: couldn't find local name \"{name}\" in the initial cluster configuration"
            ),
            Self::Sqlite => String::from("k3s would use SQLite here, which the stand-in does not have"),
            Self::JoinWithoutToken => String::from("K3S_TOKEN is required to join a cluster"),
            Self::AgentWithoutServer => String::from("--server is required"),
            Self::AgentWithoutToken => String::from("--token is required"),
        };
        f.write_str(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token::Token;

    fn config(cluster_init: bool, server: bool) -> Config {
        Config {
            cluster_init,
            server: server.then(|| String::from("https://10.77.0.11:6443")),
            token: Token::parse("sekret").ok(),
            is_agent: false,
        }
    }

    fn disk(wal: bool, tombstone: bool, state_db: bool) -> DiskFacts {
        DiskFacts { wal_dir: wal, wal_empty: false, tombstone, state_db, name_file: None }
    }

    #[test]
    fn with_a_wal_the_flags_are_ignored() {
        for (init, server) in [(false, false), (true, false), (false, true), (true, true)] {
            assert_eq!(decide_start(&disk(true, false, false), &config(init, server)), Start::ExistingMember);
        }
    }

    #[test]
    fn a_wiped_first_server_with_its_old_config_makes_a_new_cluster() {
        assert_eq!(decide_start(&DiskFacts::default(), &config(true, false)), Start::NewEtcdCluster);
    }

    #[test]
    fn server_wins_over_cluster_init() {
        assert!(matches!(decide_start(&DiskFacts::default(), &config(true, true)), Start::Join { .. }));
    }

    #[test]
    fn every_start_that_would_use_sqlite_fails() {
        for (state_db, init, server) in [(false, false, false), (true, true, false), (true, false, true)] {
            let start = decide_start(&disk(false, false, state_db), &config(init, server));
            assert_eq!(start, Start::Fatal(FatalStart::Sqlite));
        }
    }

    #[test]
    fn a_tombstone_decides_before_the_wal() {
        assert!(matches!(
            decide_start(&disk(true, true, false), &config(false, true)),
            Start::RejoinAfterTombstone { .. }
        ));
        assert_eq!(
            decide_start(&disk(true, true, false), &config(true, false)),
            Start::Fatal(FatalStart::TombstoneWithoutServer)
        );
    }

    #[test]
    fn an_emptied_wal_directory_fails_whatever_the_flags_say() {
        let facts = DiskFacts {
            wal_dir: true,
            wal_empty: true,
            name_file: Some(String::from("mini-pc-3-731f27c2")),
            ..DiskFacts::default()
        };
        for (init, server) in [(true, false), (false, true), (false, false)] {
            let Start::Fatal(why) = decide_start(&facts, &config(init, server)) else { panic!("not fatal") };
            let recorded = include_str!("../../k3s-standin/fixtures/logs/texts.txt").replace("\\\"", "\"");
            assert!(recorded.contains(&alloc::format!("{why}")));
        }
    }

    #[test]
    fn a_join_without_a_token_fails() {
        let config = Config { token: None, ..config(false, true) };
        assert_eq!(decide_start(&DiskFacts::default(), &config), Start::Fatal(FatalStart::JoinWithoutToken));
    }
}
