#!/usr/bin/env bash
# Makes the Debian 13 part of the node image, as a tar. This is the slow step, because arm64 packages run their scripts
# under qemu-user. So the result is kept, under a hash of its packages. Prints the tar's path.
#
#   base.sh ARCH     x86_64 or aarch64
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

arch=${1:?usage: base.sh ARCH}
debian=$(debian_arch "$arch")
here=$repo/images/node
debian13=$repo/scripts/debian13.sh
mapfile -t packages < <(sed 's/#.*//; s/[[:space:]]*$//; /^$/d' "$here/packages")
packages+=("${extra_packages[@]}")
builds=$cache/node-base${extra_packages[*]:+-custom}
# The base has no kernel, and nothing from backports.
unset MUSTER_IMAGE_KERNEL

# No manuals and translations; the licences in /usr/share/doc/*/copyright stay.
options=(--variant=essential --mode=root --format=tar
    --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*'
    --dpkgopt='path-exclude=/usr/share/info/*' --dpkgopt='path-exclude=/usr/share/lintian/*'
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-include=/usr/share/doc/*/copyright')
if wants_nvidia; then
    builds=$cache/node-base-custom
    packages+=(nvidia-driver-cuda nvidia-persistenced firmware-nvidia-gsp nvidia-container-toolkit-base)
fi

"$debian13" update "$arch"
"$debian13" require "$arch" "${extra_packages[@]}"
# mmdebstrap also installs the essential packages, on which nothing declares a dependency.
key=$({ echo "${options[@]}" && "$debian13" closure "$arch" '?essential' "${packages[@]}"; } | short_hash)
tar=$builds/$arch-$key.tar
lock "node-base-$arch"
if [ -e "$tar" ]; then finished "$tar"; exit 0; fi

can_run "$arch"
if wants_nvidia; then
    # apt's own user may be unable to read a local repository.
    options+=(--aptopt='APT::Sandbox::User "root"' --setup-hook="$(printf %q "$repo/images/nvidia/configure-apt.sh") \"\$1/etc/apt\"")
fi

mirror=$(debian_mirror debian)
security=$(debian_mirror debian-security)
mkdir -p "$builds"
say "mmdebstrap for $arch (half a minute natively, seven minutes under qemu-user)"
started=$SECONDS
mmdebstrap --quiet "${options[@]}" --architectures="$debian" \
    --include="$(IFS=,; echo "${packages[*]}")" --keyring=/usr/share/keyrings/debian-archive-keyring.gpg \
    trixie "$tar.partial" \
    "deb $mirror trixie"{,-updates}" main non-free-firmware" "deb $security trixie-security main non-free-firmware" >&2
mv "$tar.partial" "$tar"
say "$arch base: $(($(stat -c %s "$tar") / 1048576)) MiB in $((SECONDS - started)) s"
finished "$tar"
forget_old "$builds/$arch-"
