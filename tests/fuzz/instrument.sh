#!/usr/bin/env bash
# Wraps rustc for the workspace's crates (RUSTC_WORKSPACE_WRAPPER), and adds libFuzzer's coverage counters.
# RUSTFLAGS would also instrument the dependencies, and hashes and signatures would then take most of the time.
case ${CARGO_PKG_NAME:-} in
muster-protocol | fuzz) level=2 ;;
muster-agent) level=1 ;;
# The provisioner takes minutes to optimise, and its parsers are fast enough without.
muster) level=0 ;;
*) exec "$@" ;;
esac
exec "$@" -Copt-level="$level" -Cdebug-assertions=off -Coverflow-checks=on -Cpasses=sancov-module \
    -Cllvm-args=-sanitizer-coverage-{level=3,inline-8bit-counters,pc-table,trace-compares}
