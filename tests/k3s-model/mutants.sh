#!/usr/bin/env bash
# Puts the faults of mutants.py into a copy of the provisioner and the agent. The simulation must detect each.
#
#   mutants.sh [PATTERN]    only the faults whose names match
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"
cd "$repo"

copy=$repo/target/mutants
rm -rf "$copy"
mkdir -p "$copy"
git ls-files -z | tar --null --files-from=- --create | tar --extract --directory="$copy"
cd "$copy"
faults=$(tests/k3s-model/mutants.py | grep -e "${1:-}") || die "no fault to try" "tests/k3s-model/mutants.py lists them"
# Its own directory: cargo would take the copy for the same crates.
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$repo/target/mutants-build} RUST_BACKTRACE=0 MUSTER_SHRINK=no
simulate() {
    cargo test --profile simulation --locked --quiet --package k3s-model --test membership "$@" -- --include-ignored
}
simulate --no-run
missed=()
for fault in $faults; do
    first=0
    while true; do
        if found=$(MUSTER_FAULT=$fault MUSTER_FIRST_SEED=$first MUSTER_RUNS=$((${MUSTER_RUNS:-5000} - first)) simulate "${fault%.*}" 2>&1); then
            say "$fault is not detected"
            missed+=("$fault")
            continue 2
        fi
        seed=$(sed -n 's/^seed \([0-9]*\) fails.*/\1/p' <<<"$found")
        # A seed that also fails without the fault proves nothing.
        if [ -z "$seed" ] || MUSTER_SEEDS=$seed simulate "${fault%.*}" >/dev/null 2>&1; then break; fi
        first=$((seed + 1))
    done
    found=$(grep -m 1 -A 1 -E '^seed [0-9]+ fails|panicked at' <<<"$found" | tail -n 1) || die "the simulation did not run with \`$fault\`"
    say "$fault${seed:+, in run $((seed + 1))}: ${found:0:150}"
done
[ ${#missed[@]} = 0 ] || die "the simulation does not detect: ${missed[*]}" "MUSTER_RUNS raises the number of runs for each"
