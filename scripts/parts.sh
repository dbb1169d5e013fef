#!/usr/bin/env bash
# Builds everything that the lab needs, or takes it from the cache: programs, boot images, node images, k3s, Kata and the
# lab itself. Only boot images, and programs for the other architecture, need static ones, which take long.
#
# MUSTER_LAB_ARCHITECTURES=x86_64 leaves out arm64.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

machine=$(uname -m)
groups=(build images machines lab "$machine-unknown-linux-musl")
for arch in "${lab_architectures[@]}"; do
    [ "$arch" = "$machine" ] || groups+=(foreign "$arch-unknown-linux-musl")
    [ "$arch" = x86_64 ] || groups+=(lab-arm64 aarch64-unknown-uefi)
done
scripts/setup.sh "${groups[@]}"

# The nodes' systems are made in the background, while programs are compiled below. Both take about as long, because the
# arm64 image is made through qemu-user.
systems() {
    for arch in "${lab_architectures[@]}"; do images/node/build.sh "$arch"; done
    tests/system/machine.sh
}
beside lab-systems systems

# It comes first, because it does not wait for a cargo that works in target/debug.
scripts/build-static.sh lab "$machine" agent
scripts/compile.sh programs
as_builder mkdir -p target/programs
# Another lab may be using these programs, so each is replaced in one step.
for program in muster k3s-standin; do
    strip -o "target/programs/$program.$$" "${CARGO_TARGET_DIR:-target}/debug/$program"
    mv "target/programs/$program.$$" "target/programs/$program-$machine"
done
for arch in "${lab_architectures[@]}"; do
    [ "$arch" = "$machine" ] || scripts/build-static.sh lab "$arch" agent standin
    images/netboot/build.sh "$arch" >/dev/null
done
joined lab-systems
images/lab/k3s-standin.sh
images/lab/kata.sh
images/lab/chrony.sh >/dev/null
images/lab/nic-roms.sh >/dev/null
