#!/usr/bin/env bash
# Makes the parts of a boot image and a node image from the newest packages of Debian 13. `muster image build --fresh` runs
# it. Prints two directories: that of images/netboot/build.sh, and that of images/node/build.sh.
#
#   fresh-images.sh ARCH [KERNEL [PACKAGE...]]    x86_64 or aarch64, then `kernel` and `packages` of [image]; as root
#   fresh-images.sh --to DIR ARCH ...             also copies them to DIR, for `muster image build --parts DIR` on another host
#   fresh-images.sh --nvidia BRANCH x86_64 ...    with `nvidia` of [image]
#   fresh-images.sh --spark BRANCH aarch64 ...    with `spark` of [image], which is experimental
#   fresh-images.sh --check ARCH                  only prints why this host cannot build them, if it cannot
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"

obstacle() { # ARCH
    local binfmt=/proc/sys/fs/binfmt_misc probe=$cache/.probe-$$
    if wants_nvidia && [ "$(uname -m)" != x86_64 ]; then
        echo "NVIDIA's driver must be compiled on an x86-64 host"
    elif [ "$1" != "$(uname -m)" ] && [ "$(getconf PAGESIZE)" != 4096 ]; then
        # With larger pages, qemu-user cannot load some libraries (tonistiigi/binfmt#307).
        echo "it must emulate $1 programs, which needs a kernel with 4 KiB pages" \
            "(on a Raspberry Pi 5, add kernel=kernel8.img to /boot/firmware/config.txt, and reboot)"
    elif [ "$(id -u)" != 0 ]; then
        echo "it needs root"
    elif ! command -v apt-get >/dev/null || ! command -v dpkg >/dev/null; then
        echo "it needs Debian's apt-get and dpkg"
    elif ! mkdir -p "$cache" 2>/dev/null || [ ! -w "$cache" ]; then
        echo "it cannot write to $cache"
    elif ! { mknod "$probe" c 1 3 && rm "$probe" && chroot / true; } 2>/dev/null; then
        echo "it may not create device files or call chroot, as in an unprivileged container"
    elif [ "$1" != "$(uname -m)" ] && [ ! -e "$binfmt/qemu-$1" ] && [ ! -w $binfmt/register ] &&
        ! unshare --mount mount -t binfmt_misc none $binfmt 2>/dev/null; then
        echo "it must emulate $1 programs, and binfmt_misc is not available"
    elif wants_gpu_driver && [ "$(df --output=avail -BG "$cache" | tr -dc 0-9)" -lt 8 ]; then
        echo "NVIDIA's driver needs 8 GiB of free space in $cache"
    fi
}

usage="usage: fresh-images.sh [--check] [--to DIR] [--nvidia BRANCH | --spark BRANCH] ARCH [KERNEL [PACKAGE...]]"
to='' only_check='' nvidia_branch='' spark_branch=''
while :; do
    case ${1:-} in
    --check) only_check=yes && shift ;;
    --to) to=${2:?$usage} && shift 2 ;;
    --nvidia) nvidia_branch=${2:?$usage} && shift 2 ;;
    --spark) spark_branch=${2:?$usage} && shift 2 ;;
    *) break ;;
    esac
done
arch=${1:?$usage}
if [ -n "$only_check" ]; then obstacle "$arch" && exit; fi
debian_arch "$arch" >/dev/null
export MUSTER_IMAGE_KERNEL=${2:-stable} MUSTER_IMAGE_PACKAGES=${*:3} MUSTER_IMAGE_NVIDIA=$nvidia_branch MUSTER_IMAGE_SPARK=$spark_branch
wants_backports || [ "$MUSTER_IMAGE_KERNEL" = stable ] || die "unknown kernel \`$2\`" "stable or backports"
if wants_nvidia && ! [[ "$nvidia_branch $arch $MUSTER_IMAGE_KERNEL" =~ ^[0-9]+\ x86_64\ stable$ ]]; then
    die "--nvidia needs the number of a branch, x86_64 and the stable kernel" "fresh-images.sh --nvidia 595 x86_64"
fi
if wants_spark && ! [[ "$spark_branch $arch $MUSTER_IMAGE_KERNEL" =~ ^[0-9]+\ aarch64\ stable$ ]]; then
    die "--spark needs the number of a branch and aarch64, and brings its own kernel" "fresh-images.sh --spark 580 aarch64"
fi
why=$(obstacle "$arch")
[ -z "$why" ] || die "the build cannot run here: $why"
[ -z "$to" ] || mkdir -p "$to"

groups=(images)
if [ "$arch" != "$(uname -m)" ]; then groups+=(foreign); fi
if wants_gpu_driver; then groups+=(nvidia); fi
"$repo/scripts/setup.sh" "${groups[@]}"
for kernel in stable ${MUSTER_IMAGE_KERNEL#stable}; do
    MUSTER_IMAGE_KERNEL=$kernel MUSTER_LISTS_DAYS=${MUSTER_LISTS_DAYS:-0} "$repo/scripts/debian13.sh" update "$arch"
done
if wants_spark; then MUSTER_LISTS_DAYS=${MUSTER_LISTS_DAYS:-0} "$repo/scripts/debian13.sh" --spark update "$arch"; fi
# The node image comes first, because it checks the packages.
node=$("$repo/images/node/build.sh" "$arch")
# After a return to earlier settings, the cached image has an older date than the nodes' own, and would count as a downgrade.
last=$cache/fresh-$arch
if [ "$(cat "$last" 2>/dev/null)" != "$node" ]; then
    if [ "$node/manifest.json" -ot "$last" ]; then
        rm -rf "$node"
        node=$("$repo/images/node/build.sh" "$arch")
    fi
    echo "$node" >"$last"
fi
netboot=$("$repo/images/netboot/build.sh" "$arch")

if [ -n "$to" ]; then
    # Each manifest is written last, so that an interrupted copy is not used.
    mkdir -p "$to"/{netboot,node}-"$arch"
    rm -f "$to"/{netboot,node}-"$arch"/manifest.json
    zstd -q -f -T0 "$node/root.erofs" -o "$to/node-$arch/root.erofs.zst"
    cp "$node/manifest.json" "$to/node-$arch/"
    find "$netboot" -type f ! -name manifest.json -exec cp -t "$to/netboot-$arch" {} +
    cp "$netboot/manifest.json" "$to/netboot-$arch/"
fi
printf '%s\n' "$netboot" "$node"
