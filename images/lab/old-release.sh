#!/usr/bin/env bash
# Builds an earlier release from this repository's history, with its own scripts. Prints the directory:
#
#   old-release.sh e636d78      muster-ARCH  node/  cluster.toml, and for QEMU: muster-agent-x86_64  netboot/
#   old-release.sh 1d96fe6c     muster-ARCH  node/  cluster.toml, and for containers: muster-agent  boot-machine
#   old-release.sh d9ec3ee4     the same as for 1d96fe6c
#   old-release.sh de19932f     the same as for 1d96fe6c
#   old-release.sh 5f63e8dc     the same as for 1d96fe6c
#   old-release.sh 5f63e8dc-qemu   the same as for e636d78
#
# As root. The images are for x86-64, and have today's Debian packages.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

release=${1:-}
commit=${release%-qemu}
case $commit in
e636d78 | 1d96fe6c | d9ec3ee4 | de19932f | 5f63e8dc) ;;
*) die "\`$commit\` is not a release" "old-release.sh e636d78, 1d96fe6c, d9ec3ee4, de19932f or 5f63e8dc" ;;
esac
out=$cache/release-$release
lock "release-$release"
if [ -d "$out/node" ]; then finished "$out"; exit 0; fi

git -C "$repo" cat-file -e "$commit" || die "this clone lacks commit $commit" "git fetch --unshallow"
"$repo/scripts/setup.sh" build x86_64-unknown-linux-musl images >&2
say "building commit $commit, which takes ten to twenty minutes"
work=$(mktemp -d "$cache/.release-XXXXXX")
trap 'rm -rf "$work"' EXIT
parts=$work/parts
mkdir "$work/source" "$work/cache" "$parts"
git -C "$repo" archive "$commit" | tar -x -C "$work/source"
cd "$work/source"
# Its builds must not be taken for today's.
ln -s "$build_cache/tools" "$work/cache/tools"
export MUSTER_CACHE=$work/cache
unset CARGO_TARGET_DIR

image() {
    local folder
    folder=$("images/$1/build.sh" x86_64)
    cp -a "$folder" "$parts/$1"
}
if [[ $release = e636d78 || $release = *-qemu ]]; then
    cargo build --quiet --locked --package muster
    scripts/build-static.sh lab x86_64 agent
    cp target/*/muster-agent-x86_64 "$parts"
    image netboot
else
    cargo build --quiet --locked --workspace --bin muster --bin muster-agent --bin boot-machine
    for program in muster-agent boot-machine; do strip -o "$parts/$program" "target/debug/$program"; done
fi
strip -o "$parts/muster-$(uname -m)" target/debug/muster
cp examples/cluster.toml "$parts"
image node
publish "$parts" "$out"
finished "$out"
