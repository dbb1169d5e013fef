//! k3s's tokens. The first server's agent makes them.
//! They are stored encrypted and decrypted only to start k3s.
//!
//! The provisioner forwards them to other nodes without being able to decrypt them.
//! Workers never get the server token.

use crate::node::k3s::token::{Malformed, Token};
use crate::state::{Root, StateError};
use muster_protocol::ids::{Digest, Role};
use muster_protocol::keys::{Fingerprint, PublicKey, SecretKey};
use muster_protocol::roster::Roster;
use muster_protocol::sealed::{SealError, SealedBox, Secret};
use muster_protocol::signed::{Recipient, Signed, SignedBy, Trust};
use rand_core::CryptoRng;
use zeroize::Zeroizing;

/// k3s's own copies of the tokens. They exist after its first start.
pub const K3S_TOKEN: &str = "/var/lib/rancher/k3s/server/token";
pub const K3S_AGENT_TOKEN: &str = "/var/lib/rancher/k3s/server/agent-token";
const SERVER_TOKEN_FILE: &str = "/var/lib/muster/tokens/server";
const AGENT_TOKEN_FILE: &str = "/var/lib/muster/tokens/agent";

#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("this node has no {} yet\nhint: wait; a server will send it through the provisioner", secret.word())]
    Missing { secret: Secret },
    #[error("the token was not sent by a server in the roster")]
    UnknownSender,
    #[error("a worker must not have the server token")]
    NotForWorkers,
    #[error("cannot decrypt the token")]
    Seal(#[from] SealError),
    #[error("the token is not valid")]
    Malformed(#[from] Malformed),
    #[error("the token is for a cluster with CA {have}, but the grant is for {want}")]
    OtherCa { have: Digest, want: Digest },
    #[error(transparent)]
    State(#[from] StateError),
}

/// The tokens on this node's disk, and the keys to verify and decrypt them.
pub struct Tokens<'a> {
    pub root: &'a Root,
    pub trust: &'a Trust,
    pub key: &'a SecretKey,
    /// The keys of the servers in the roster.
    pub servers: &'a [PublicKey],
}

pub fn server_keys(roster: &Roster) -> Vec<PublicKey> {
    roster.nodes.iter().filter(|node| node.role == Role::Server).map(|node| node.key).collect()
}

impl Tokens<'_> {
    pub fn open(&self, secret: Secret) -> Result<Token, TokenError> {
        let path = path_of(secret).ok_or(TokenError::Missing { secret })?;
        let signed: Signed<SealedBox> = self.root.load(path)?.ok_or(TokenError::Missing { secret })?;
        let (_, token) = self.decrypt(&signed)?;
        Ok(token)
    }

    /// Verifies and stores a received token. Returns whether it is new.
    pub fn receive(&self, role: Role, signed: &Signed<SealedBox>) -> Result<bool, TokenError> {
        let (secret, token) = self.decrypt(signed)?;
        match (role, path_of(secret)) {
            (Role::Worker, _) if secret == Secret::ServerToken => return Err(TokenError::NotForWorkers),
            (_, None) => return Err(Malformed.into()),
            (Role::Server | Role::Worker, Some(_)) => {}
        }
        // Encrypting the same token twice gives different bytes, so compare the decrypted ones.
        if self.open(secret).is_ok_and(|kept| kept.text() == token.text()) {
            return Ok(false);
        }
        // Store it encrypted by this node, so that it stays valid when the sender leaves the roster.
        self.keep(secret, token.text(), &mut system_rng())?;
        Ok(true)
    }

    fn decrypt(&self, signed: &Signed<SealedBox>) -> Result<(Secret, Token), TokenError> {
        let own = self.key.public();
        for sender in self.servers.iter().chain([&own]) {
            let Ok(verified) =
                signed.verify(SignedBy::Key(self.trust.cluster, sender), &Recipient::default())
            else {
                continue;
            };
            let sealed = verified.into_inner();
            if sealed.from != sender.fingerprint() {
                return Err(TokenError::UnknownSender);
            }
            let plain = sealed.open(self.trust.cluster, self.key)?;
            let text = std::str::from_utf8(&plain).map_err(|_| Malformed)?;
            return Ok((sealed.secret, Token::parse(text)?));
        }
        Err(TokenError::UnknownSender)
    }

    /// Makes both tokens for the first server, as plain passwords. Later starts reuse them. If `first`,
    /// tokens from another server's abandoned init are replaced.
    pub fn make(&self, first: bool, rng: &mut impl CryptoRng) -> Result<(), TokenError> {
        for secret in [Secret::ServerToken, Secret::AgentToken] {
            match self.open(secret) {
                Ok(token) if !first || token.ca().is_none() => {}
                Err(other @ TokenError::State(_)) => return Err(other),
                Err(other) if !first && !matches!(other, TokenError::Missing { .. }) => return Err(other),
                Ok(_) | Err(_) => {
                    let mut bytes = Zeroizing::new([0; 32]);
                    rng.fill_bytes(&mut *bytes);
                    let mut text = Zeroizing::new(String::with_capacity(64));
                    for byte in bytes.iter() {
                        use std::fmt::Write;
                        // Writing to a String has no error path.
                        let _ok = write!(text, "{byte:02x}");
                    }
                    self.keep(secret, &text, rng)?;
                }
            }
        }
        Ok(())
    }

    /// Calls [`Self::complete`] with the CA's hash from the token file that k3s wrote.
    pub fn complete_from_k3s(&self) -> Result<(), TokenError> {
        let server = self.open(Secret::ServerToken)?;
        let agent = self.open(Secret::AgentToken)?;
        if server.ca().is_some() && agent.ca().is_some() {
            return Ok(());
        }
        let bytes = self.root.read(K3S_TOKEN)?.ok_or(TokenError::Missing { secret: Secret::ServerToken })?;
        let bytes = Zeroizing::new(bytes);
        let written = Token::parse(std::str::from_utf8(&bytes).map_err(|_| Malformed)?)?;
        match written.ca() {
            Some(ca) if written.password() == server.password() => self.complete(ca, &mut system_rng()),
            Some(_) | None => Err(Malformed.into()),
        }
    }

    /// Adds the CA's hash to both tokens. Other nodes and later starts need this full form.
    pub fn complete(&self, ca: Digest, rng: &mut impl CryptoRng) -> Result<(), TokenError> {
        for (secret, user) in [(Secret::ServerToken, "server"), (Secret::AgentToken, "node")] {
            let token = self.open(secret)?;
            match token.ca() {
                Some(have) if have == ca => {}
                Some(have) => return Err(TokenError::OtherCa { have, want: ca }),
                None => self.keep(secret, &token.full(ca, user), rng)?,
            }
        }
        Ok(())
    }

    /// Keeps the tokens that belong to a snapshot, in place of any others.
    pub fn replace(&self, server: &Token, agent: &Token, rng: &mut impl CryptoRng) -> Result<(), TokenError> {
        self.keep(Secret::ServerToken, server.text(), rng)?;
        self.keep(Secret::AgentToken, agent.text(), rng)
    }

    fn keep(&self, secret: Secret, text: &str, rng: &mut impl CryptoRng) -> Result<(), TokenError> {
        let path = path_of(secret).ok_or(TokenError::Missing { secret })?;
        let sealed = self.seal(secret, text, &self.key.public(), rng)?;
        Ok(self.root.save(path, &sealed)?)
    }

    fn seal(
        &self,
        secret: Secret,
        text: &str,
        to: &PublicKey,
        rng: &mut impl CryptoRng,
    ) -> Result<Signed<SealedBox>, TokenError> {
        let from = self.key.public().fingerprint();
        let sealed = SealedBox::seal(self.trust.cluster, secret, text.as_bytes(), from, to, rng)?;
        Ok(Signed::by_key(self.trust.cluster, self.key, &sealed))
    }

    /// Encrypts the tokens for these recipients. Servers and the recovery key get both tokens, workers only
    /// the agent token.
    pub fn for_others(
        &self,
        roster: &Roster,
        wanted: &dyn Fn(Fingerprint) -> bool,
        rng: &mut impl CryptoRng,
    ) -> Result<Vec<Signed<SealedBox>>, TokenError> {
        let (server, agent) = (self.open(Secret::ServerToken)?, self.open(Secret::AgentToken)?);
        // Without the CA's hash, the tokens are only for the first server.
        if server.ca().is_none() || agent.ca().is_none() {
            return Ok(Vec::new());
        }
        let me = self.key.public().fingerprint();
        let mut sealed_tokens = Vec::new();
        let recovery = [(self.trust.recovery, Role::Server)];
        let nodes = roster.nodes.iter().map(|node| (node.key, node.role));
        for (to, role) in recovery.into_iter().chain(nodes) {
            let print = to.fingerprint();
            if print == me || !wanted(print) {
                continue;
            }
            if role == Role::Server {
                sealed_tokens.push(self.seal(Secret::ServerToken, server.text(), &to, rng)?);
            }
            sealed_tokens.push(self.seal(Secret::AgentToken, agent.text(), &to, rng)?);
        }
        Ok(sealed_tokens)
    }
}

/// Where a secret is stored. Nodes never store a kubeconfig.
fn path_of(secret: Secret) -> Option<&'static str> {
    match secret {
        Secret::ServerToken => Some(SERVER_TOKEN_FILE),
        Secret::AgentToken => Some(AGENT_TOKEN_FILE),
        Secret::Kubeconfig | Secret::Backup | Secret::RegistryLogin => None,
        Secret::SnapshotKeys | Secret::Snapshot => None,
    }
}

/// The system's random number generator for `rand_core`.
pub fn system_rng() -> impl CryptoRng {
    rand_core::UnwrapErr(getrandom::SysRng)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, scratch};

    struct Node {
        root: crate::testing::Scratch,
        trust: Trust,
        key: SecretKey,
        servers: Vec<PublicKey>,
    }

    impl Node {
        fn new(cluster: &Cluster, n: u8) -> Self {
            let trust = cluster.trust.clone();
            Self { root: scratch(), trust, key: cluster.node(n), servers: cluster.servers() }
        }
        fn tokens(&self) -> Tokens<'_> {
            Tokens { root: &self.root, trust: &self.trust, key: &self.key, servers: &self.servers }
        }
        fn all_bytes(&self) -> Vec<u8> {
            let mut bytes = Vec::new();
            for name in ["server", "agent"] {
                bytes.extend(
                    self.root.read(&format!("/var/lib/muster/tokens/{name}")).unwrap().unwrap_or_default(),
                );
            }
            bytes
        }
    }

    #[test]
    fn tokens_are_made_once_and_lie_there_only_sealed() {
        let cluster = Cluster::new();
        let init = Node::new(&cluster, 1);
        let tokens = init.tokens();
        tokens.make(true, &mut system_rng()).unwrap();
        let first = tokens.open(Secret::ServerToken).unwrap();
        assert_eq!((first.ca(), first.text().len()), (None, 64));
        tokens.make(true, &mut system_rng()).unwrap();
        assert_eq!(tokens.open(Secret::ServerToken).unwrap().text(), first.text());
        assert_ne!(tokens.open(Secret::AgentToken).unwrap().text(), first.text());
        let on_disk = init.all_bytes();
        assert!(!on_disk.windows(16).any(|part| part == &first.text().as_bytes()[..16]));
    }

    #[test]
    fn servers_get_both_tokens_and_workers_the_agent_token_alone() {
        let cluster = Cluster::new();
        let init = Node::new(&cluster, 1);
        let ca = Digest([7; 32]);
        init.tokens().make(true, &mut system_rng()).unwrap();
        let early = init.tokens().for_others(&cluster.roster(), &|_| true, &mut system_rng()).unwrap();
        assert!(early.is_empty(), "none is sent before the CA is known");
        init.tokens().complete(ca, &mut system_rng()).unwrap();
        let sealed_tokens =
            init.tokens().for_others(&cluster.roster(), &|_| true, &mut system_rng()).unwrap();
        assert_eq!(sealed_tokens.len(), 2 + 2 * 2 + 2, "recovery, two servers, two workers");
        let (id, recovery) = (cluster.trust.cluster, Cluster::recovery());
        let opens = |signed: &&Signed<SealedBox>| {
            let sealed = signed.verify(SignedBy::Key(id, &init.key.public()), &Recipient::default()).unwrap();
            sealed.get().open(id, &recovery).is_ok()
        };
        assert_eq!(
            sealed_tokens.iter().filter(opens).count(),
            2,
            "both tokens for the key in the trust file"
        );

        let (server, worker) = (Node::new(&cluster, 2), Node::new(&cluster, 4));
        for signed in &sealed_tokens {
            let _for_someone_else = server.tokens().receive(Role::Server, signed);
            let _for_someone_else = worker.tokens().receive(Role::Worker, signed);
        }
        let full = server.tokens().open(Secret::ServerToken).unwrap();
        assert_eq!(full.ca(), Some(ca));
        assert!(full.text().contains("::server:"));
        assert!(server.tokens().open(Secret::AgentToken).unwrap().text().contains("::node:"));
        assert!(worker.tokens().open(Secret::AgentToken).is_ok());
        assert!(matches!(worker.tokens().open(Secret::ServerToken), Err(TokenError::Missing { .. })));
    }

    #[test]
    fn a_worker_keeps_no_server_token_even_when_one_is_sealed_to_it() {
        let cluster = Cluster::new();
        let init = Node::new(&cluster, 1);
        let worker = Node::new(&cluster, 4);
        let sealed =
            init.tokens().seal(Secret::ServerToken, "x", &worker.key.public(), &mut system_rng()).unwrap();
        let refused = worker.tokens().receive(Role::Worker, &sealed);
        assert!(matches!(refused, Err(TokenError::NotForWorkers)), "{refused:?}");
        assert!(worker.all_bytes().is_empty());
    }

    #[test]
    fn a_token_from_anyone_but_a_server_of_the_roster_is_refused() {
        let cluster = Cluster::new();
        let (worker, other) = (Node::new(&cluster, 4), Node::new(&cluster, 5));
        let sealed =
            worker.tokens().seal(Secret::AgentToken, "x", &other.key.public(), &mut system_rng()).unwrap();
        let refused = other.tokens().receive(Role::Worker, &sealed);
        assert!(matches!(refused, Err(TokenError::UnknownSender)), "{refused:?}");
    }

    #[test]
    fn a_token_is_stored_once_and_stays_valid_when_its_sender_leaves_the_roster() {
        let cluster = Cluster::new();
        let (init, mut worker) = (Node::new(&cluster, 1), Node::new(&cluster, 4));
        let seal =
            || init.tokens().seal(Secret::AgentToken, "pw", &worker.key.public(), &mut system_rng()).unwrap();
        assert!(worker.tokens().receive(Role::Worker, &seal()).unwrap());
        assert!(!worker.tokens().receive(Role::Worker, &seal()).unwrap());
        worker.servers.retain(|key| *key != init.key.public());
        assert_eq!(worker.tokens().open(Secret::AgentToken).unwrap().text(), "pw");
    }

    #[test]
    fn what_an_abandoned_init_left_does_not_count_at_the_first_start_of_the_next() {
        let cluster = Cluster::new();
        let (gone, next) = (Node::new(&cluster, 1), Node::new(&cluster, 2));
        let full = format!("K10{}::server:theirs", Digest([1; 32]));
        let sealed = gone.tokens().seal(Secret::ServerToken, &full, &next.key.public(), &mut system_rng());
        next.tokens().receive(Role::Server, &sealed.unwrap()).unwrap();
        next.tokens().make(false, &mut system_rng()).unwrap();
        assert_eq!(
            next.tokens().open(Secret::ServerToken).unwrap().text(),
            full,
            "a later start keeps what it has"
        );
        next.tokens().make(true, &mut system_rng()).unwrap();
        let own = next.tokens().open(Secret::ServerToken).unwrap();
        assert_eq!((own.ca(), own.text().len()), (None, 64));
    }

    #[test]
    fn a_completed_token_is_not_moved_to_another_ca() {
        let cluster = Cluster::new();
        let init = Node::new(&cluster, 1);
        init.tokens().make(true, &mut system_rng()).unwrap();
        assert!(init.tokens().complete_from_k3s().is_err(), "k3s has not run yet");
        let password = init.tokens().open(Secret::ServerToken).unwrap().text().to_owned();
        let other = format!("K10{}::server:other", Digest([1; 32]));
        init.root.write(K3S_TOKEN, other.as_bytes(), 0o600).unwrap();
        assert!(init.tokens().complete_from_k3s().is_err(), "another cluster's token");
        let written = format!("K10{}::server:{password}\n", Digest([1; 32]));
        init.root.write(K3S_TOKEN, written.as_bytes(), 0o600).unwrap();
        init.tokens().complete_from_k3s().unwrap();
        init.tokens().complete_from_k3s().unwrap();
        let refused = init.tokens().complete(Digest([2; 32]), &mut system_rng());
        assert!(matches!(refused, Err(TokenError::OtherCa { .. })), "{refused:?}");
    }
}
