#!/usr/bin/env bash
# Builds the images of `[image] spark` for the fault test `spark`. It uses a STAND-IN for Ubuntu's repository, and then writes
# the file STAND-IN, unless MUSTER_SPARK_REPOSITORIES names others.
#
#   prepare-spark.sh DIRECTORY
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

to=${1:?usage: prepare-spark.sh DIRECTORY}
here=$repo/tests/nvidia
mkdir -p "$to"
rm -f "$to/STAND-IN"
if [ -z "${MUSTER_SPARK_REPOSITORIES:-}" ]; then
    "$repo/scripts/setup.sh" build images nvidia test-nvidia aarch64-unknown-uefi
    "$repo/scripts/debian13.sh" update aarch64
    stand_in=$cache/spark-stand-in/$(cat "$here"/{spark-repository.sh,packing.sh,libcuda.c} | short_hash)
    [ -d "$stand_in" ] || "$here/spark-repository.sh" "$stand_in" --bootable
    forget_old "$cache/spark-stand-in/"
    export MUSTER_SPARK_REPOSITORIES=$stand_in/repositories
    echo "the repository is a stand-in: Debian's kernel in Ubuntu's packaging, and no real driver" >"$to/STAND-IN"
    say "$(<"$to/STAND-IN")"
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# The package's copy of the scripts must be enough.
copy_recipes "$work"
"$work/scripts/fresh-images.sh" --to "$to" --spark 580 aarch64 >/dev/null
