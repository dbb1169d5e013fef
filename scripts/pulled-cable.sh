#!/usr/bin/env bash
# Proves that `make lab` can fail: of two machines, one has no network cable. The run must end with code 1, and may only
# complain that this machine is not ready. It takes about three minutes without KVM.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

# Both machines are x86-64, and the arm64 images take long.
export MUSTER_LAB_ARCHITECTURES=x86_64
pulled=mini-pc-4
said=$(mktemp)
trap 'rm -f "$said"' EXIT
code=0
scripts/lab.sh --only "mini-pc-1,$pulled" --pull-cable "$pulled" "$@" >"$said" || code=$?
cat "$said"

[ "$code" = 1 ] || die "the run with an unplugged cable exited with code $code instead of 1" "see target/lab-cluster"
found=$(grep '^FAILED: ' "$said" || true)
grep -q "^FAILED: not ready after [0-9]* s: $pulled [^;]*\$" <<<"$found" ||
    die "the run did not report $pulled as the only machine that is not ready" "it reported: ${found:-nothing}"
[ "$(wc -l <<<"$found")" = 1 ] || die "the run reported more than the unplugged cable" "$found"
say "the lab detected the unplugged cable: ${found#FAILED: }"
