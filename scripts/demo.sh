#!/usr/bin/env bash
# `make demo`: `muster up` turns seven machines into a cluster, in containers on this host.
#
#   demo.sh          builds what is missing, then runs to its end
#   demo.sh --hold   keeps the cluster running until Ctrl-C
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

if [ "${1:-}" = --prepare ]; then
    scripts/setup.sh compile
    # In the background, so that an image that cannot be built ends this at once. Its messages show the progress.
    beside compile sh -c 'exec scripts/compile.sh demo 2>&7' 7>&2
    scripts/machine-parts.sh
    awaited compile
    # Else, the provisioner's first writes would wait for everything that was built.
    sync
    exit
fi
scripts/host.sh require machines rust
say "building programs and images; the first run takes several minutes (log: target/demo.log)"
logged "$repo/target/demo.log" scripts/demo.sh --prepare
use_machine_parts
exec "${CARGO_TARGET_DIR:-target}/debug/demo" "$@"
