#!/usr/bin/env bash
# Checks what this host allows, in about a second, so that no command fails for it after a long build.
#
#   host.sh require NEED...     fails with the cause and the cure of the first need that is not met
#   host.sh check NEED          prints the same in one line instead, or nothing
#
#   rust         Rust in the workspace's version, and a C compiler or a way to install one
#   root
#   apt          root may install Debian packages
#   images       it may also build images
#   namespaces   root may create network and mount namespaces
#   loop         and loop devices
#   machines     all that container machines need
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

privileged="start the container with \`--privileged --volume /dev:/dev\`, or use a virtual machine"
use_debian="use Debian 12 or 13, for example: docker run -it --privileged -v /dev:/dev -v \"\$PWD:/muster\" -w /muster rust:trixie"

unmet() { # CAUSE CURE
    [ "$action" = check ] || die "$1" "$2"
    echo "$1 (hint: $2)"
    exit
}
has() { command -v "$1" >/dev/null; }

need_rust() {
    local wanted found cure="install Rust from https://rustup.rs"
    has cargo || unmet "Rust is not installed" "$cure"
    has cc || { [ "$(id -u)" = 0 ] && has apt-get; } || unmet "there is no C compiler" "install gcc"
    # It downloads the version in rust-toolchain.toml.
    if has rustup; then return; fi
    wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    found=$(cargo --version | cut -d' ' -f2)
    printf '%s\n' "$wanted" "$found" | sort --check=quiet --version-sort || unmet "Rust $found is older than $wanted" "$cure"
}

need_root() { [ "$(id -u)" = 0 ] || unmet "this needs root" "run the same command with sudo"; }

need_apt() {
    { has apt-get && has dpkg-query; } || unmet "this host has no apt, which builds Muster's Debian images" "$use_debian"
    need_root
}

# Debian 13 is also signed with the keys of Debian 12, `bookworm`. Ubuntu has had those since 24.04.
has_outdated_keys() {
    local keyring=/usr/share/keyrings/debian-archive-keyring.gpg
    if [ -e $keyring ]; then
        [ "$(grep -acE 'bookworm|trixie' $keyring)" = 0 ]
    else
        grep -qsE '^(UBUNTU|VERSION)_CODENAME="?(bionic|focal|jammy)' /etc/os-release
    fi
}

need_images() {
    local obstacle
    case $(uname -m) in x86_64 | aarch64) ;; *) unmet "this host is $(uname -m)" "use a 64-bit system for x86-64 or arm64" ;; esac
    ! has_outdated_keys ||
        unmet "this host's debian-archive-keyring is too old to verify Debian 13, as on Ubuntu 22.04" "$use_debian"
    need_apt
    create_cache
    obstacle=$(scripts/fresh-images.sh --check "$(uname -m)")
    [ -z "$obstacle" ] || unmet "this host cannot build images: $obstacle" "$privileged"
}

need_namespaces() {
    need_root
    has unshare || unmet "\`unshare\` is not installed" "install util-linux"
    unshare --net --mount mount -t tmpfs tmpfs /tmp 2>/dev/null ||
        unmet "root may not create namespaces or mount here, as in a container without CAP_SYS_ADMIN" "$privileged"
    if has ip; then
        unshare --net sh -c 'ip link add type veth && ip link add type bridge' 2>/dev/null ||
            unmet "root cannot create a veth pair and a bridge: CAP_NET_ADMIN or a kernel module is missing" "$privileged"
    fi
}

need_loop() {
    local device
    need_namespaces
    device=$(losetup --find --show --read-only Cargo.lock 2>/dev/null) ||
        unmet "there is no usable loop device" "run \`modprobe loop\` on the host; $privileged"
    losetup --detach "$device"
}

need_machines() {
    need_images
    need_loop
    # A container's own /dev has only the devices that existed at its start.
    [ "$(findmnt --noheadings --output FSTYPE --target /dev | tail -n 1)" = devtmpfs ] || [ -b /dev/loop31 ] ||
        unmet "new loop devices do not appear in this /dev, and each machine needs three" "$privileged"
    # The attempt fails, but the kernel loads the module for it.
    unshare --mount mount -t erofs /dev/null /tmp 2>/dev/null || true
    grep -qw erofs /proc/filesystems ||
        unmet "the kernel cannot mount EROFS, the node image's file system" "install its module \`erofs\`; Debian's kernels have it"
    printf '%s\n' 5.14 "$(uname -r)" | sort --check=quiet --version-sort ||
        unmet "Linux $(uname -r) has no cgroup.kill, which cuts a machine's power" "use Linux 5.14 or newer"
}

action=${1:-}
[[ $action =~ ^(require|check)$ ]] || die "unknown command \`$action\`" "require or check"
for need in "${@:2}"; do
    declare -F "need_$need" >/dev/null || die "unknown need \`$need\`" "the first lines of $0 list them"
    "need_$need"
done
