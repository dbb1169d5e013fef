#!/usr/bin/env bash
# Decides whether container machines run real pods on this host. If so, prints the directory of kubernetes.sh. If not, says
# why in one line and prints nothing: the stand-in for k3s then runs in its light mode. With CI=true, that is a failure.
#
#   pods.sh [VERSION...]     the versions of Kubernetes; MUSTER_PODS=no selects the light mode
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"

# Seven machines with pods, and some room (docs/bench.md).
needed_mib=4096

light() { # WHY
    [ "${CI:-}" != true ] || die "cannot run pods: $1" "with CI=true, the light mode is a failure"
    say "continuing without pods: $1"
    exit 0
}

# What the kernel can still give, or what the control group allows if that is less.
available_mib() {
    {
        awk '/^MemAvailable:/ { print $2 * 1024 }' /proc/meminfo
        cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null || true
    } | awk '/^[0-9]/ && (least == "" || $1 < least) { least = $1 + 0 } END { printf "%d\n", least / 1048576 }'
}

# The kinds of rules that kube-proxy writes. The kernel loads their modules now.
rules='table ip probe {
    map services { type ipv4_addr . inet_proto . inet_service : verdict; }
    chain forward { type filter hook forward priority 0; ct state invalid drop; reject; }
    chain in { type nat hook prerouting priority -100; fib daddr type local numgen random mod 2 0 dnat to 10.0.0.1; }
    chain out { type nat hook postrouting priority 100; mark set mark xor 0x4000 masquerade fully-random; }
}'

[ "${MUSTER_PODS:-}" != no ] || light "MUSTER_PODS is \`no\`"
free=$(available_mib)
[ "$free" -ge $needed_mib ] || light "they need $needed_mib MiB of memory, and $free MiB are available"
unshare --net true 2>/dev/null || light "this host does not allow network namespaces"
unshare --net nft -f - <<<"$rules" 2>/dev/null || light "the kernel lacks a part of nftables that kube-proxy needs (nat, masq, fib, numgen, reject)"
grep -q '^Seccomp_filters:' /proc/self/status || light "the kernel is older than 5.9, or has no seccomp filters"
grep -qE ' (__)?cgroup_bpf_(prog_)?attach$' /proc/kallsyms || ! grep -qs . /proc/kallsyms ||
    light "the kernel lacks CONFIG_CGROUP_BPF, which runc needs"

log=$(mktemp)
trap 'rm -f "$log"' EXIT
"$repo/scripts/kubernetes.sh" "$@" 2>"$log" || light "$(tail -n 1 "$log" | sed 's/^kubernetes: //')"
