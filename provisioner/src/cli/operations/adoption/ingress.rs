//! Tells the agent whether ServiceLB will bring Traefik's ports to its machine. The rules are those of k3s's
//! `pkg/cloudprovider/servicelb.go`.

use crate::api::status::ClusterStatus;
use crate::cluster::labels::taint_key;

/// Once any node has this label, ServiceLB runs only where it is `true`.
const ENABLE_LABEL: &str = "svccontroller.k3s.cattle.io/enablelb";
const TOLERATED_KEYS: [&str; 3] =
    ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master", "CriticalAddonsOnly"];

/// The value of `MUSTER_INGRESS`: `off`, or else the provisioner's HTTP port. It is empty for an older provisioner.
pub(super) fn describe_ingress(status: &ClusterStatus, name: &str, taints: &[String]) -> String {
    let repels =
        |taint: &String| !taint.ends_with(":PreferNoSchedule") && !TOLERATED_KEYS.contains(&taint_key(taint));
    let mut labels =
        status.machines.iter().filter_map(|it| Some((&it.name, it.labels.get(ENABLE_LABEL)?))).peekable();
    let is_selected = labels.peek().is_none() || labels.any(|(node, value)| node == name && value == "true");
    if status.cluster.has_ingress == Some(false) || !is_selected || taints.iter().any(repels) {
        return "off".into();
    }
    status.cluster.http_port.map(|port| port.to_string()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::MachinePart;
    use crate::config::checked::GPU_TAINT;

    #[test]
    fn a_taint_a_label_or_disabling_keeps_traefik_off_a_machine() {
        let mut status = ClusterStatus::default();
        assert_eq!(describe_ingress(&status, "a", &[]), "");
        status.cluster.http_port = Some(80);
        assert_eq!(describe_ingress(&status, "a", &["CriticalAddonsOnly=true:NoExecute".into()]), "80");
        assert_eq!(describe_ingress(&status, "a", &[GPU_TAINT.into()]), "off");
        let labels = [(ENABLE_LABEL.into(), "true".into())].into();
        status.machines.push(MachinePart { name: "b".into(), labels, ..MachinePart::default() });
        assert_eq!(["a", "b"].map(|name| describe_ingress(&status, name, &[])), ["off", "80"]);
        status.cluster.has_ingress = Some(false);
        assert_eq!(describe_ingress(&status, "b", &[]), "off");
    }
}
