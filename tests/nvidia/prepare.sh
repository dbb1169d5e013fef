#!/usr/bin/env bash
# Tests the build of `[image] nvidia` with a STAND-IN for NVIDIA's repositories, and leaves what the fault test `nvidia` needs.
#
#   prepare.sh DIRECTORY
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

to=${1:?usage: prepare.sh DIRECTORY}
here=$repo/tests/nvidia
stand_in=$("$here/repository.sh")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# The package's copy of the scripts must be enough.
copy_recipes "$work/recipes"

build() { # REPOSITORIES BRANCH
    MUSTER_NVIDIA_REPOSITORIES=$stand_in/$1 "$work/recipes/scripts/fresh-images.sh" --to "$to" --nvidia "$2" x86_64 >/dev/null
}
expect_refusal() { # REPOSITORIES BRANCH MESSAGE
    if build "$1" "$2" 2>"$work/log"; then die "the build with $1 and branch $2 has passed"; fi
    grep -E -m 1 "$3" "$work/log" || die "the build does not say \`$3\`: $(cat "$work/log")"
}
read_version() { sed -n "s/^ *\"$1\": \"\([^-]*\)-.*/\1/p" "$to/node-x86_64/manifest.json"; }

build repositories 550
version=$(read_version nvidia-driver-cuda)
[[ $version = 550.* ]] || die "the image has the driver \`$version\`"
[[ $(read_version nano) = [0-9].* ]] || die "NVIDIA's repository has replaced a package of Debian"

# The cache now has a valid build, which must not hide these.
expect_refusal repositories.wrong-key 550 'is not the pinned key'
expect_refusal repositories.wrong-signer 550 'NO_PUBKEY|Missing key'
expect_refusal repositories 123 'no complete driver of branch 123'
expect_refusal repositories 999 'driver 999.1 does not compile for kernel'
[ "$(read_version nvidia-driver-cuda)" = "$version" ] || die "a failed build has changed the parts"

mkdir -p "$work/kit/nvml"
gcc -shared -fPIC "-DDRIVER_VERSION=\"$version\"" -o "$work/kit/nvml/libnvidia-ml.so.1" "$here/nvml.c"
gcc -o "$work/kit/probe" "$here/probe.c"
"$repo/scripts/debian13.sh" unpack x86_64 "$work/runc" runc
cp -L "$work/runc/usr/sbin/runc" "$here/on-node.sh" "$work/kit"
tar -C "$work" -cf "$to/kit.tar" kit
