#!/usr/bin/env bash
# Runs all tests of the simulation, optimised and with new seeds. docs/testing.md lists the variables.
#
#   simulate.sh [FILTER]    only the tests whose names contain this
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

export MUSTER_RUNS=${MUSTER_RUNS:-5000} MUSTER_FIRST_SEED=${MUSTER_FIRST_SEED:-$(date +%s)}
# The runs spend a fifth of their time in malloc, unless glibc keeps more freed blocks at hand.
export GLIBC_TUNABLES=glibc.malloc.tcache_count=2000:glibc.malloc.mxfast=0:glibc.malloc.trim_threshold=268435456
say "the seeds are ${MUSTER_SEEDS:-from $MUSTER_FIRST_SEED}"
cargo test --locked --profile simulation --package k3s-model --test membership -- --include-ignored --nocapture "$@"
