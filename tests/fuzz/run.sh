#!/usr/bin/env bash
# Runs the fuzz targets, one at a time, and prints the executions and the covered edges of each.
#
#   tests/fuzz/run.sh [TARGET]...     MUSTER_FUZZ_SECONDS (default 120) is the time for each
#
# target/fuzz/TARGET keeps the log, the corpus for the next run, and the input of a finding. To repeat a finding:
#   FUZZ_TARGET=TARGET target/debug/fuzz FILE
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"
cd "$repo"

command -v c++ >/dev/null || die "no C++ compiler for libFuzzer" "scripts/setup.sh fuzz"
RUSTC_WORKSPACE_WRAPPER=$repo/tests/fuzz/instrument.sh cargo build --locked --package fuzz --features libfuzzer-sys
targets=("$@")
[ $# -gt 0 ] || mapfile -t targets < <(sed -n 's/.*Target { name: "\([a-z-]*\)".*/\1/p' tests/fuzz/src/lib.rs)
# Without a sanitizer, libFuzzer does not see a huge allocation that is never used. With this limit, it fails.
ulimit -v 1048576
failed=0
printf '%-12s %10s %15s %7s\n' target executions 'edges by seeds' edges
for target in "${targets[@]}"; do
    out=target/fuzz/$target
    mkdir -p "$out/corpus"
    if FUZZ_TARGET=$target FUZZ_CORPUS=$out/corpus "${CARGO_TARGET_DIR:-target}/debug/fuzz" "$out/corpus" \
        -artifact_prefix="$out/" -max_total_time="${MUSTER_FUZZ_SECONDS:-120}" -max_len=4096 -timeout=5 \
        -rss_limit_mb=512 >"$out/log" 2>&1; then
        awk -v target="$target" '$2 == "INITED" { seeds = $4 }
            $2 == "DONE" { printf "%-12s %10d %15d %7d\n", target, substr($1, 2), seeds, $4 }' "$out/log"
    else
        say "$target failed; last lines of $out/log:"
        tail -n 30 "$out/log" >&2
        failed=1
    fi
done
exit "$failed"
