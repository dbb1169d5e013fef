#!/usr/bin/env bash
# Makes Muster's Debian packages from the folder that `make dist` made:
#
#   muster_VERSION_ARCH.deb               for each `muster` in DIST: everything for a provisioner, but no images for arm64
#   muster-images-arm64_VERSION_all.deb   these, if DIST has them
#   muster-agent_VERSION_ARCH.deb         the agent for machines that keep their system, as in DIST
#   contents.txt  SHA256SUMS              every crate and every Debian package inside, with its version; and sums
#
#   package.sh DIST FOLDER [MANUALS]      makes them in FOLDER; MANUALS is the program of provisioner/examples/manuals.rs
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"

[ $# -ge 2 ] || die "a folder to read and one to write are needed" "package.sh target/dist target/packages"
mkdir -p "$2"
dist=$(realpath "$1") to=$(realpath "$2") manuals=${3:-}
cd "$repo"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

[ -e "$dist/muster-x86_64" ] || [ -e "$dist/muster-aarch64" ] || die "\`$1\` has no \`muster\`" "make dist"
[ -e "$dist/node-x86_64" ] || die "the package \`muster\` needs the images for x86_64" "make package IMAGES=x86_64"
if [ -z "$manuals" ]; then
    as_builder cargo build --workspace --locked --example manuals
    manuals=${CARGO_TARGET_DIR:-target}/debug/examples/manuals
fi

for arch in x86_64 aarch64; do
    [ -e "$dist/muster-$arch" ] || continue
    root=$work/muster lib=$work/muster/usr/lib/muster
    mkdir -p "$lib" "$root"/usr/{bin,share/doc/muster}
    # The other architecture's `muster` is for the operator's laptop.
    cp -r "$dist"/muster-* "$dist"/{netboot,node}-x86_64 "$lib"
    # `muster` looks for all this beside itself, before it looks in /usr/local.
    ln -s "../lib/muster/muster-$arch" "$root/usr/bin/muster"
    copy_recipes "$lib/recipes"
    cp examples/cluster.toml "$root/usr/share/doc/muster"
    copy_manual "$root/usr/share/doc/muster"
    "$manuals" "$root/usr/share"
    notices=("$dist/notices/images-x86_64.txt")
    for program in "$lib"/muster*; do
        if [[ $program != *.deb ]]; then notices+=("$dist/notices/${program##*/}.txt"); fi
    done
    debian_package "$root" muster "$(debian_arch "$arch")" "$to" "${notices[@]}" <<'CONTROL'
Depends: systemd | systemd-standalone-sysusers | systemd-sysusers
Recommends: ca-certificates, openssh-client
Description: turns bare machines into a k3s cluster
 This is the provisioner. It boots machines over the network, installs them, and
 joins them to the cluster. Installing it starts nothing: run "muster up".
CONTROL
    rm -r "$root"
done

root=$work/arm64
if [ -e "$dist/node-aarch64" ]; then
    mkdir -p "$root/usr/lib/muster"
    cp -r "$dist"/{netboot,node}-aarch64 "$root/usr/lib/muster"
    debian_package "$root" muster-images-arm64 all "$to" "$dist/notices/images-aarch64.txt" <<CONTROL
Depends: muster (= $(package_version))
Description: lets Muster install arm64 machines
 Machines that keep their own system, such as a DGX Spark, do not need it.
CONTROL
fi

find "$dist" -name 'muster-agent_*.deb' -exec cp -t "$to" {} +
{
    cargo tree --locked --package muster --package muster-agent --edges normal --target all --prefix none |
        sed -n 's/^\([^ ]*\) v\([^ ]*\).*/crate \1 \2/p' | sort -u
    python3 -c 'import json, sys
packages = {item for name in sys.argv[1:] for item in json.load(open(name))["packages"].items()}
for name, version in sorted(packages):
    print("debian", name, version)' "$dist"/{netboot,node}-*/manifest.json
} >"$to/contents.txt"
cd "$to"
sha256sum -- *.deb contents.txt >SHA256SUMS
