#!/usr/bin/env bash
# Runs the tests of alerts, sandbox images, Ansible roles, downloads and release scripts. The directories run at the same time.
#
#   run.sh                   all
#   run.sh alerting ...      only the tests in these directories
set -euo pipefail
cd "$(dirname "$0")"

tools=$(./tools.sh)
export PATH=$tools:$PATH PYTHONPATH=$PWD PYTHONDONTWRITEBYTECODE=1
# Ansible pipes each module into Python, which would read it byte by byte.
unset PYTHONUNBUFFERED
folders=("$@")
[ $# -gt 0 ] || folders=(*/)
folders=("${folders[@]%/}")
logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT
running=()
for folder in "${folders[@]}"; do
    ../../scripts/cpu-time.sh ops "$folder" python3 -m unittest discover --start-directory "$folder" --pattern 'test_*.py' >"$logs/$folder" 2>&1 &
    running+=($!)
done
failed=()
for n in "${!folders[@]}"; do
    wait "${running[$n]}" || failed+=("${folders[$n]}")
    printf '\n--- %s\n' "${folders[$n]}" >&2
    cat "$logs/${folders[$n]}" >&2
done
[ ${#failed[@]} = 0 ] || { echo "failed: ${failed[*]}" >&2; exit 1; }
