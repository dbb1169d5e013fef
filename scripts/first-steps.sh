#!/usr/bin/env bash
# Follows the README's first steps word by word, in a clean Debian 12 and 13 without a compiler, with the package that `make
# package` has built. They end when pods run on four container machines. k3s is the stand-in with real Kubernetes, from a
# local server. The operator pauses for two minutes before accepting the table of machines.
#
# Two cases need the directory MUSTER_DIST (default: target/dist) instead of the package. `cargo` takes only the images from
# it, and `muster` from `cargo install`. `vm` installs it as `make install` does, and takes a QEMU guest from PXE to a ready
# node without pods.
#
#   first-steps.sh [bookworm|trixie|cargo|vm]...      all when none is named
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

[ $# -gt 0 ] || set -- bookworm trixie cargo vm
groups=(compile images machines)
for system in "$@"; do
    if [ "$system" = vm ]; then groups+=(lab); fi
    if [[ $system = vm || $system = cargo ]]; then
        MUSTER_DIST=$(realpath -m "${MUSTER_DIST:-target/dist}")
        [ -x "$MUSTER_DIST/install.sh" ] || die "no install.sh in $MUSTER_DIST" "make dist"
    else
        MUSTER_PACKAGE=$(ls "$repo"/target/packages/muster_*_amd64.deb) || die "no package in target/packages" "make package"
    fi
done
scripts/setup.sh "${groups[@]}"
scripts/compile.sh tests
MUSTER_MACHINE=$(tests/system/machine.sh)
K3S_STANDIN_ETCD=$(real_etcd)
if [ "$*" != vm ]; then
    MUSTER_KUBERNETES=$(scripts/pods.sh 1.33.4 1.34.3)
    MUSTER_NODE_IMAGE=$(images/node/build.sh x86_64)/root.erofs
fi
export MUSTER_MACHINE MUSTER_KUBERNETES MUSTER_NODE_IMAGE K3S_STANDIN_ETCD MUSTER_PACKAGE MUSTER_DIST

# A Debian as its installer leaves it, without any recommended package.
clean_debian() { # SUITE
    local mirror security folder
    mirror=$(debian_mirror debian) security=$(debian_mirror debian-security)
    folder=$cache/clean/$1-$({ echo "$mirror" && declare -f clean_debian; } | short_hash)
    if [ ! -d "$folder" ]; then
        say "installing Debian $1"
        rm -rf "$folder.partial"
        mkdir -p "$folder.partial"
        mmdebstrap --quiet --variant=important --mode=root --format=tar --include=ca-certificates,openssh-client \
            --keyring=/usr/share/keyrings/debian-archive-keyring.gpg "$1" - \
            "deb $mirror $1 main" "deb $mirror $1-updates main" "deb $security $1-security main" |
            tar -C "$folder.partial" --numeric-owner -x
        publish "$folder.partial" "$folder"
        forget_old "$cache/clean/$1-"
    fi
    finished "$folder"
}

for system in "$@"; do
    suite=$system test=up::first_steps::the_readme
    if [ "$system" = vm ]; then
        suite=trixie test=up::virtual_machine
    elif [ "$system" = cargo ]; then
        suite=trixie test=up::first_steps::after_cargo_install
        say "cargo install --git"
        # Without `--debug`, it is optimised for many minutes.
        cargo install --debug --force --quiet --locked --git "file://$repo" --target-dir target --root target/installed muster
        export MUSTER_PROGRAM=$repo/target/installed/bin/muster
    fi
    say "the README's first steps on Debian $suite"
    debian=$(set -e; clean_debian "$suite") # a command substitution does not inherit -e
    MUSTER_CLEAN_DEBIAN=$debian cargo test --quiet --locked --workspace --test all -- --ignored --nocapture "$test"
done
