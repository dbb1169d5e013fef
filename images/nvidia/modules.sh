#!/usr/bin/env bash
# Compiles NVIDIA's open kernel modules in a temporary Debian 13, which has the kernel's compiler. Prints their directory.
#
#   modules.sh KERNEL-RELEASE      as root on x86-64
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

release=${1:?usage: modules.sh KERNEL-RELEASE}
debian13=$repo/scripts/debian13.sh
modules=("${nvidia_module_names[@]}")
sources=(nvidia-kernel-open-dkms "linux-headers-$release")
tools=(make gcc g++ kmod "linux-kbuild-${release%-amd64}" "linux-headers-${release%-amd64}-common")

# Modules, libraries and firmware work only with their own version.
version=$("$debian13" versions x86_64 nvidia-kernel-open-dkms nvidia-driver-cuda firmware-nvidia-gsp | sed 's/.* //; s/-.*//' | sort -u | xargs)
[[ $version =~ ^$nvidia_branch\.[0-9.]+$ ]] || die "NVIDIA's repository has no complete driver of branch $nvidia_branch; it offers $version" \
    "correct \`nvidia\` in [image] of cluster.toml"

builds=$cache/nvidia-modules
out=$builds/x86_64-$({ cat "$0" && "$debian13" versions x86_64 "${sources[@]}"; } | short_hash)
lock nvidia-modules
if [ -d "$out" ]; then finished "$out"; exit 0; fi

say "compiling NVIDIA's driver $version for kernel $release, which takes several minutes"
mkdir -p "$builds"
work=$(mktemp -d "$builds/.build-XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
root=$work/root log=$builds/make.log
mmdebstrap --quiet --variant=essential --mode=root --include="${tools[*]}" \
    --keyring=/usr/share/keyrings/debian-archive-keyring.gpg trixie "$root" \
    "deb $(debian_mirror debian) trixie"{,-updates}" main" "deb $(debian_mirror debian-security) trixie-security main" >&2
# Installing these two would also install a kernel and DKMS.
"$debian13" unpack x86_64 "$work/sources" "${sources[@]}"
cp -a "$work/sources/usr" "$root"
source=$(cd "$root" && find usr/src -maxdepth 2 -name dkms.conf -printf '/%h' -quit)
[ -n "$source" ] || die "${sources[0]} $version has no dkms.conf in /usr/src" "choose another branch, or update Muster"

# The image has no use for BTF, which would need the kernel's own debug information.
if ! env -i PATH=/usr/sbin:/usr/bin chroot "$root" make -C "$source" -j "$(nproc)" modules \
    KERNEL_UNAME="$release" NV_KERNEL_MODULES="${modules[*]}" CONFIG_DEBUG_INFO_BTF_MODULES= >"$log" 2>&1; then
    grep -i -m 10 'error[: ]' "$log" >&2 || tail "$log" >&2
    die "NVIDIA's driver $version does not compile for kernel $release, so no image was built (log: $log)" \
        "choose a newer branch for \`nvidia\` in [image] of cluster.toml, or try again after NVIDIA's next release"
fi
mkdir "$work/modules"
for module in "${modules[@]}"; do
    file=$(find "$root$source" -name "$module.ko" -print -quit)
    [ -n "$file" ] || die "the build of NVIDIA's driver $version made no $module.ko (log: $log)" "choose another branch, or update Muster"
    strip -g "$file"
    zstd -q -9 "$file" -o "$work/modules/$module.ko.zst"
done
publish "$work/modules" "$out"
say "NVIDIA's modules took $SECONDS s"
finished "$out"
forget_old "$builds/x86_64-"
