//! Predicts the ID that etcd gives a cluster when k3s restores it from a snapshot.
//!
//! k3s passes no cluster token, so the IDs of the cluster and of its first member depend only on the server's address. The
//! CA comes from the snapshot. After two restores at one address, the servers of the earlier cluster therefore take the
//! new member for their own, and overwrite its data.

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use std::net::Ipv4Addr;

/// The ID of a cluster that is restored on the server with this address.
pub fn restored_cluster_id(address: Ipv4Addr) -> u64 {
    let member_id = hash_to_id(format!("https://{address}:2380").as_bytes());
    hash_to_id(&member_id.to_be_bytes())
}

/// etcd takes the first eight bytes of the SHA-1.
fn hash_to_id(bytes: &[u8]) -> u64 {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes);
    hash.as_ref().iter().take(8).fold(0, |id, byte| (id << 8) | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_id_that_a_real_k3s_had_after_a_restore() {
        assert_eq!(restored_cluster_id(Ipv4Addr::new(10, 99, 0, 11)), 14_704_203_912_551_403_158);
    }
}
