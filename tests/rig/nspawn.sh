#!/bin/sh
# Boots a system with its own systemd in systemd-nspawn, with the network of this namespace. It gets its own control group,
# and no rights that could change the host. `ip netns exec` has made all mounts private.
#
#   nspawn.sh SYSTEM FOLDER OPTION...   SYSTEM has systemd-nspawn, so the host does not need it
#   nspawn.sh --clean                   kills what is left in this machine's control group, and removes it
#
# With NSPAWN_KUBERNETES, the directory of scripts/kubernetes.sh, the stand-in for k3s runs real pods in the machine.
set -e
name=$(ip netns identify $$)
[ -n "$name" ] # never in the computer's own network
mount -t cgroup2 cgroup2 /sys/fs/cgroup
# scripts/cpu-time.sh names the control group in which it counts.
group=/sys/fs/cgroup${MUSTER_CGROUP:-}/$name

if [ "$1" = --clean ]; then
    [ -d "$group" ] || exit 0
    echo 1 >"$group/cgroup.kill"
    # Killed processes take a moment.
    # shellcheck disable=SC2016 # for the inner shell
    timeout 300 sh -c 'while grep -q "populated 1" "$0/cgroup.events"; do sleep 0.05; done' "$group"
    exec find "$group" -depth -type d -exec rmdir {} +
fi

system=$1 folder=$2
shift 2
echo 1 >/proc/sys/net/ipv4/ip_forward
# systemd-nspawn keeps a directory there for each machine's name, and tests that run side by side use the same names.
mkdir -p /run/systemd/nspawn
mount -t tmpfs tmpfs /run/systemd/nspawn
mkdir "$group"
echo $$ >"$group/cgroup.procs"
if [ -n "${NSPAWN_KUBERNETES:-}" ]; then
    # The network outlives a boot, but a real machine would lose the bridge of its pods.
    if ip link show cni0 >/dev/null 2>&1; then ip link delete cni0; fi
    # runc attaches a device filter to each container's control group, below this machine's own.
    set -- "$@" --bind-ro="$NSPAWN_KUBERNETES:/run/k3s-standin-kubernetes" --system-call-filter=bpf
fi
library=$(echo "$system"/usr/lib/*-linux-gnu)
exec "$system"/usr/lib*/ld-linux-*.so.* --library-path "$library:$library/systemd" "$system/usr/bin/systemd-nspawn" \
    --directory="$folder" --boot --console=pipe --register=no --keep-unit --volatile=no \
    --resolv-conf=off --timezone=off --link-journal=no --capability=CAP_NET_ADMIN \
    --drop-capability=CAP_SYS_TIME,CAP_SYS_MODULE,CAP_SYS_BOOT,CAP_SYS_RAWIO "$@"
