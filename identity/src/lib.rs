//! TLS with Muster's ed25519 keys instead of a certificate authority.
//!
//! Browsers need P-256 certificates. So each side makes a self-signed P-256 certificate with an extension. It
//! contains a statement, signed with the ed25519 key, that names the cluster, the role and the hash of the
//! certificate's key. Peers check only this statement, not names or dates. So nothing expires, and machines
//! without a clock can connect.

/// Makes and checks certificates.
mod certificate;
/// Whether this machine's clock can be trusted.
pub mod clock;
/// The ID that etcd gives a restored cluster.
pub mod etcd_id;
/// The HTTP client, plain or over TLS.
pub mod http;
/// The rustls configurations of client and server.
mod pinned;

pub use certificate::{BadPeer, Identity, IdentityError, Peer, PeerRole};
pub use pinned::{Expect, client_config, peer_of, server_config};
