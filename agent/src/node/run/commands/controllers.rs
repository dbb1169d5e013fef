//! Waits until Kubernetes' controller manager has a live leader.
//!
//! When its server restarts, nobody leads until the lease expires. A pod that is evicted in that time stays in its
//! Services after it has ended, so requests fail.

use crate::node::probe::Prober;
use serde::Deserialize;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager";
/// Twice the lease's default duration. A cluster whose controllers are broken must still be able to drain a node.
const LIMIT: Duration = Duration::from_secs(30);
const PERIOD: Duration = Duration::from_millis(500);

#[derive(Deserialize)]
struct Lease {
    spec: Renewal,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Renewal {
    holder_identity: String,
    renew_time: String,
}

/// Returns at once if the lease cannot be read. A cluster without leader election has none.
pub(super) async fn wait_for_leader(prober: &Prober) {
    let renewed = async {
        let mut last = parse(&prober.read(LEASE).await?)?;
        loop {
            sleep(PERIOD).await;
            let now = parse(&prober.read(LEASE).await?)?;
            if is_renewed(&last, &now) {
                return Some(());
            }
            last = now;
        }
    };
    if timeout(LIMIT, renewed).await.is_err() {
        tracing::warn!("Kubernetes' controller manager does not renew its lease; draining anyway");
    }
}

fn parse(body: &[u8]) -> Option<Renewal> {
    serde_json::from_slice(body).ok().map(|lease: Lease| lease.spec)
}

/// A new holder counts only when it renews the lease, which gives its controllers time to start. No clocks are compared.
fn is_renewed(last: &Renewal, now: &Renewal) -> bool {
    now.holder_identity == last.holder_identity && now.renew_time != last.renew_time
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_renewal_by_the_same_holder_proves_a_leader() {
        let lease = |holder: &str, second: u8| {
            let time = format!("2026-12-01T10:00:{second:02}.000000Z");
            let body = json!({"spec": {"holderIdentity": holder, "renewTime": time}});
            parse(body.to_string().as_bytes()).unwrap()
        };
        assert!(!is_renewed(&lease("a", 0), &lease("a", 0)));
        assert!(!is_renewed(&lease("a", 0), &lease("b", 15)));
        assert!(is_renewed(&lease("b", 15), &lease("b", 17)));
    }
}
