#!/usr/bin/env bash
# Makes the folder that the lab installs as k3s, for each architecture:
#
#   $MUSTER_CACHE/k3s/VERSION/ARCH/{k3s,etcd,STAND-IN,standin-version}
#
# It has the stand-in (tests/k3s-standin, from target/programs) and Debian 13's real etcd. Prints VERSION's folder.
#
#   k3s-standin.sh [VERSION]     default: the version of examples/cluster.toml
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

version=${1:-$(sed -n '/^\[k3s\]/,/^\[/s/^version = "\(.*\)".*/\1/p' "$repo/examples/cluster.toml")}
[ -n "$version" ] || die "examples/cluster.toml names no version of k3s"
debian13=$repo/scripts/debian13.sh
folder=$cache/k3s/$version
lock k3s
mkdir -p "$folder"
work=$(mktemp -d "$cache/k3s/.build-XXXXXX")
trap 'rm -rf "$work"' EXIT

stand_in() { # ARCH
    local binary=$repo/target/programs/k3s-standin-$1 etcd
    [ -x "$binary" ] || die "no stand-in at $binary" "scripts/build-static.sh lab $1 standin"
    etcd=$("$debian13" versions "$1" etcd-server | cut -d' ' -f2)
    local kept=$cache/k3s/.etcd-$etcd-$1
    if [ ! -e "$kept" ]; then
        "$debian13" unpack "$1" "$work/debs-$1" etcd-server
        install -m 755 "$work/debs-$1/usr/bin/etcd" "$kept.partial"
        mv "$kept.partial" "$kept"
    fi
    install -m 755 "$binary" "$work/$1/k3s"
    install -m 755 "$kept" "$work/$1/etcd"
    echo "k3s $version: stand-in with Debian's etcd $etcd" >"$work/$1/STAND-IN"
    # The stand-in reports this version, so that upgrades can be tested.
    echo "$version" >"$work/$1/standin-version"
}

"$debian13" update "${lab_architectures[@]}"
for arch in "${lab_architectures[@]}"; do
    mkdir "$work/$arch"
    stand_in "$arch"
    publish "$work/$arch" "$folder/$arch"
done
echo "$folder"
