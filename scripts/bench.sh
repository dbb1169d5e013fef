#!/usr/bin/env bash
# Measures Muster beside other programs in one run, and prints each limit. docs/bench.md has the results.
#
#   bench.sh [PART]...     only these parts of provisioner/benches/serve, such as `scale`
#   bench.sh failover      only the failover times, and the stability of the short timers; it takes hours
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

scripts/host.sh require rust machines
scripts/setup.sh build images machines lab test test-network test-slow {x86_64,aarch64}-unknown-linux-musl aarch64-unknown-uefi
bench_failover() {
    scripts/machine-parts.sh
    use_machine_parts
    scripts/compile.sh tests
    cargo test --locked --workspace --test all -- --include-ignored --nocapture --test-threads 1 \
        failover::benchmark count_needless_failovers
}
if [ "$*" = failover ]; then
    bench_failover
    exit
elif [ $# -gt 0 ]; then
    scripts/build-static.sh "$(uname -m)" agent provisioner
    exec cargo bench --quiet --locked --workspace --profile dev --bench serve -- "$@"
fi
scripts/build-static.sh agent provisioner
dist=$repo/target/dist
missed=0
row() { # WHAT FILE BUDGET-MIB
    local bytes
    bytes=$(stat -c %s "$2")
    awk -v what="$1" -v bytes="$bytes" -v budget="$3" 'BEGIN {
        mib = bytes / 1048576
        printf "%-28s %8.2f MiB   budget %4s MiB   %s\n", what, mib, budget, mib <= budget ? "met" : "MISSED"
        exit mib > budget }' || missed=1
}
for arch in x86_64 aarch64; do
    row "agent $arch" "$dist/muster-agent-$arch" 6
    row "provisioner $arch" "$dist/muster-$arch" 12
    "$dist/muster-$(uname -m)" image compose --netboot "$(images/netboot/build.sh "$arch")" \
        --agent "$dist/muster-agent-$arch" --output "target/boot-$arch.efi"
done
row "boot image x86_64" target/boot-x86_64.efi 40
row "boot image aarch64" target/boot-aarch64.efi 48
# The benches share the unoptimised build of the tests. It is made here, so that a bench that does not compile is an
# error and not a missed budget.
cargo build --quiet --locked --workspace --bench serve --bench install_write --bin lab
bench() { cargo bench --quiet --locked --workspace --profile dev --bench "$1"; }
say "TFTP and HTTP beside these servers of Debian sid; status over the LAN; memory; 7 and 70 nodes; writes while idle"
cat "$(tests/bench/peers.sh)/versions"
bench serve || missed=1
say "install write, beside the shell's own pipeline; only zstd and SHA-256 are optimised, so this is a lower bound"
if ! bench install_write; then
    say "the same with an optimised build, which takes some minutes"
    cargo bench --quiet --locked --profile lab --package muster-agent --bench install_write || missed=1
fi
report=target/lab-cluster/report.json
if [ -f "$report" ]; then
    python3 - "$report" <<'END' || missed=1
import json, math, sys
report = json.load(open(sys.argv[1]))
times = sorted(report.get("lan_status_ms", []))
if not times:
    print("LAN status of the last lab run: its report has no times")
    sys.exit(0)
p95 = times[math.ceil(len(times) * 0.95) - 1]
met = p95 <= 250
print(f"LAN status, p95 of {len(times)}, {len(report['machines'])} guests of the last lab run: {p95:.0f} ms   "
      f"budget 250 ms   {'met' if met else 'MISSED'}")
sys.exit(not met)
END
else
    say "no $report: \`make lab\` writes one, with the times of twenty questions to its guests"
fi
say "one machine from power-on to \`waiting\`, three times"
median=$("${CARGO_TARGET_DIR:-target}/debug/lab" waiting --bin "$dist" --runs 3 | tee >(cat >&2) | sed -n 's/^median \([0-9.]*\) s$/\1/p')
awk -v seen="${median:-999}" 'BEGIN {
    printf "power-on to waiting, median      %6.1f s   budget 25 s   %s\n", seen, seen <= 25 ? "met" : "MISSED"
    exit seen > 25 }' || missed=1
bench_failover
[ "$missed" = 0 ] || say "some budgets are missed: the tables say which"
