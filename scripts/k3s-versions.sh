#!/usr/bin/env bash
# Runs container scenarios with the etcd and containerd that k3s ships, instead of Debian's. It needs Go to build them.
#
#   k3s-versions.sh FILTER...     parts of the names of tests in tests/system, such as cluster::random
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

[ $# -gt 0 ] || die "name the scenarios to run" "k3s-versions.sh cluster::random"
scripts/host.sh require rust machines
scripts/setup.sh compile
etcd=$(scripts/k3s-programs.sh etcd)
containerd=$(scripts/k3s-programs.sh containerd)
scripts/machine-parts.sh 1.33.4 1.34.3
use_machine_parts
[ -n "$MUSTER_KUBERNETES" ] || die "this host cannot run pods" "scripts/pods.sh says why"
kubectl=$(scripts/kubectl.sh)

# A copy of the directory of kubernetes.sh, made of hard links.
bundle=$(mktemp -d "$cache/k3s-programs/kubernetes-XXXXXX")
trap 'rm -rf "$bundle"' EXIT
cp -alT "$MUSTER_KUBERNETES" "$bundle"
ln -f "$containerd"/* "$bundle/bin/"
mv "$bundle/bin/runc" "$bundle/bin/runc.real"
install tests/k3s-standin/runc-without-limits.sh "$bundle/bin/runc"
touch "$bundle/containerd-2"
# Muster writes Kata's drop-in only for k3s 1.36 and later.
ln -s v1.34.3 "$bundle/v1.36.0"

scripts/compile.sh tests
PATH=${kubectl%/*}:$PATH MUSTER_KUBERNETES=$bundle K3S_STANDIN_ETCD=$etcd/etcd \
    cargo test --locked --package system-tests --test all -- --include-ignored --nocapture --test-threads 1 "$@"
