//! Makes the kubelet keep memory free. By itself, k3s evicts pods when the disk is full, but not when the memory is.

use muster_protocol::k3s::options::argument_name;
use muster_protocol::k3s::plain;

type Settings = Vec<(String, Vec<String>)>;

/// k3s's own limits. The kubelet drops them when it gets another one (k3s: pkg/daemons/agent).
const DISK_LIMITS: &str = "nodefs.available<5%,imagefs.available<5%";

/// Adds the kubelet's options to `[k3s] extra`. The operator's own ones stay. `memory_bytes` is that of the machine.
pub fn keep_free(extra: &Settings, free_mib: u64, memory_bytes: u64) -> Settings {
    // With more, a machine that is smaller than expected would have no room for pods.
    let free_mib = free_mib.min((memory_bytes >> 20) / 8);
    let mut extra = extra.clone();
    if free_mib == 0 {
        return extra;
    }
    let theirs = extra.iter().filter(|(key, _)| plain(key) == KEY).flat_map(|(_, args)| args);
    let theirs: Vec<String> = theirs.map(|arg| argument_name(arg).to_owned()).collect();
    let has = |option: &str| theirs.iter().any(|name| name == option);
    // A configuration file of the operator has the same settings, and options would override it.
    if has("config") || has("config-dir") {
        return extra;
    }
    let mut ours = Vec::new();
    if !has("eviction-hard") {
        ours.push(format!("eviction-hard=memory.available<{free_mib}Mi,{DISK_LIMITS}"));
    }
    // The kernel keeps all pods together below the rest, also if they grow faster than the kubelet looks.
    // The kubelet subtracts both options from what pods can request. Splitting the amount would weaken both limits.
    if !has("system-reserved") {
        ours.push(format!("system-reserved=memory={free_mib}Mi"));
    }
    match extra.iter_mut().rfind(|(key, _)| plain(key) == KEY) {
        Some((_, args)) => args.extend(ours),
        None => extra.push((KEY.into(), ours)),
    }
    extra
}

const KEY: &str = "kubelet-arg";

#[cfg(test)]
mod tests {
    use super::*;

    const SPARK: u64 = 120 << 30;
    const EVICTION: &str = "eviction-hard=memory.available<4096Mi,nodefs.available<5%,imagefs.available<5%";
    const RESERVED: &str = "system-reserved=memory=4096Mi";

    fn args(extra: &[(&str, &[&str])], free_mib: u64, memory: u64) -> Vec<String> {
        let owned = |(key, values): &(&str, &[&str])| {
            ((*key).to_owned(), values.iter().map(ToString::to_string).collect())
        };
        let kept = keep_free(&extra.iter().map(owned).collect(), free_mib, memory);
        kept.into_iter().filter(|(key, _)| key.starts_with(KEY)).flat_map(|(_, values)| values).collect()
    }

    #[test]
    fn memory_is_kept_free_and_the_limits_for_disks_stay() {
        assert_eq!(args(&[("disable", &["traefik"])], 4096, SPARK), [EVICTION, RESERVED]);
        assert_eq!(args(&[], 0, SPARK), [""; 0]);
        assert_eq!(args(&[], 4096, 8 << 30)[1], "system-reserved=memory=1024Mi");
        assert_eq!(args(&[], 4096, 0), [""; 0], "its memory is not known");
    }

    #[test]
    fn the_docs_say_how_much_less_pods_can_request() {
        let mib = |arg: &String| {
            arg.split_once("Mi").unwrap().0.rsplit(['<', '=']).next().unwrap().parse::<u64>().unwrap()
        };
        let gib = args(&[], 4096, SPARK).iter().map(mib).sum::<u64>() >> 10;
        assert!(include_str!("../../../docs/hardware.md").contains(&format!("can request {gib} GiB less")));
    }

    #[test]
    fn the_operator_s_own_kubelet_options_win() {
        assert_eq!(args(&[(KEY, &["v=2"])], 4096, SPARK), ["v=2", EVICTION, RESERVED]);
        assert_eq!(args(&[("kubelet-arg+", &["v=2"])], 4096, SPARK), ["v=2", EVICTION, RESERVED]);
        for own in ["eviction-hard=memory.available<1Gi", "--eviction-hard=x", "eviction-hard+=x"] {
            assert_eq!(args(&[(KEY, &[own])], 4096, SPARK), [own, RESERVED]);
        }
        assert_eq!(
            args(&[(KEY, &["system-reserved=cpu=1"])], 4096, SPARK),
            ["system-reserved=cpu=1", EVICTION]
        );
        assert_eq!(args(&[(KEY, &["config=/etc/kubelet.yaml"])], 4096, SPARK), ["config=/etc/kubelet.yaml"]);
    }
}
