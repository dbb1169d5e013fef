#!/usr/bin/env bash
# `make demo`: the machines of examples/cluster.toml become a cluster, in containers on this host.
#
#   demo.sh          builds what is missing, then runs to its end
#   demo.sh --hold   keeps the cluster running until Ctrl-C
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

# All that it needs, natively built. Jobs make the nodes' systems and download Kubernetes beside the programs. Each part leaves its path here.
parts=target/demo-parts
prepare() {
    local job jobs=()
    scripts/setup.sh compile images demo
    borrow_crates
    mkdir -p "$parts"
    set -m
    images/node/build.sh "$(uname -m)" >"$parts/node" &
    jobs+=($!)
    tests/system/machine.sh >"$parts/machine" &
    jobs+=($!)
    scripts/pods.sh >"$parts/kubernetes" &
    jobs+=($!)
    set +m
    # shellcheck disable=SC2064 # the processes are known now
    trap "kill ${jobs[*]/#/-} 2>/dev/null || true" EXIT
    real_etcd >"$parts/etcd"
    # The tests compile it with other features of its dependencies. Cargo would compile all once more.
    if [ -z "${MUSTER_BUILT:-}" ]; then
        say "compiling Muster"
        cargo build --quiet --workspace --bins --locked
    fi
    for job in "${jobs[@]}"; do wait "$job"; done
    trap - EXIT
    # Else, the provisioner's first writes would wait for everything that was built.
    sync
}

if [ "${1:-}" = --prepare ]; then prepare; exit 0; fi
[ "$(id -u)" = 0 ] || die "the demo needs root to create network namespaces and containers" "run it as root"
say "building programs and images; the first run takes several minutes (log: target/demo.log)"
logged "$repo/target/demo.log" "$0" --prepare
K3S_STANDIN_ETCD=$(<"$parts/etcd")
MUSTER_MACHINE=$(<"$parts/machine")
MUSTER_NODE_IMAGE=$(<"$parts/node")/root.erofs
MUSTER_KUBERNETES=$(<"$parts/kubernetes")
export K3S_STANDIN_ETCD MUSTER_KUBERNETES MUSTER_MACHINE MUSTER_NODE_IMAGE
exec "${CARGO_TARGET_DIR:-target}/debug/demo" "$@"
