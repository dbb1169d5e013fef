#!/usr/bin/env bash
# Builds the first release from this repository's history, with its own scripts. Prints the folder:
#
#   muster-ARCH  muster-agent-x86_64  netboot/  node/  cluster.toml
#
# As root. The images are for x86-64, and have today's Debian packages.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

commit=e636d78
out=$cache/first-release
lock first-release
if [ -d "$out" ]; then finished "$out"; exit 0; fi

git -C "$repo" cat-file -e "$commit" || die "this clone lacks commit $commit" "git fetch --unshallow"
"$repo/scripts/setup.sh" build images >&2
say "building commit $commit, which takes ten to twenty minutes"
work=$(mktemp -d "$cache/.first-release-XXXXXX")
trap 'rm -rf "$work"' EXIT
parts=$work/parts
mkdir "$work/source" "$work/cache" "$parts"
git -C "$repo" archive "$commit" | tar -x -C "$work/source"
cd "$work/source"
# Its builds must not be taken for today's.
ln -s "$cache/tools" "$work/cache/tools"
export MUSTER_CACHE=$work/cache
unset CARGO_TARGET_DIR

cargo build --quiet --locked --package muster
strip -o "$parts/muster-$(uname -m)" target/debug/muster
scripts/build-static.sh lab x86_64 agent
cp target/*/muster-agent-x86_64 examples/cluster.toml "$parts"
for image in netboot node; do
    folder=$("images/$image/build.sh" x86_64)
    cp -a "$folder" "$parts/$image"
done
publish "$parts" "$out"
finished "$out"
