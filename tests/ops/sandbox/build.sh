#!/usr/bin/env bash
# Builds images/sandbox/base for one architecture, on a Debian root made here in place of the base image that the
# Dockerfile names. Prints the image as an OCI archive, kept until the Dockerfile or this script changes.
#
#   build.sh ARCH     x86_64 or aarch64
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../../scripts/lib.sh"

arch=${1:?usage: build.sh ARCH}
debian=$(debian_arch "$arch")
source=$repo/images/sandbox/base
key=$(cat "$0" "$source/Dockerfile" | short_hash)
archive=$cache/sandbox-image/$arch-$key.tar
lock "sandbox-image-$arch"
if [ -e "$archive" ]; then finished "$archive"; exit 0; fi
"$repo/scripts/setup.sh" images ops
[ "$(uname -m)" = "$arch" ] || "$repo/scripts/setup.sh" foreign
can_run "$arch"

work=$(mktemp -d "${TMPDIR:-/tmp}/muster-image.XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
mkdir -p "$cache/sandbox-image"
started=$SECONDS

# apt keeps the mirror and the host's proxy for the Dockerfile.
mirror=${MUSTER_DEBIAN_MIRROR:-http://deb.debian.org/debian}
apt-config dump | { grep -E '^Acquire::https?::Proxy' || [ $? = 1 ]; } >"$work/proxy.conf"
mmdebstrap --quiet --variant=minbase --mode=root --architectures="$debian" --aptopt="$work/proxy.conf" \
    trixie "$work/root.tar" "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >&2

export BUILDAH_ISOLATION=chroot STORAGE_DRIVER=vfs
buildah() { command buildah --root "$work/storage" --runroot "$work/run" "$@"; }
# Debian 13's buildah would raise these limits, which root in a container may not.
limits=(--ulimit nofile=1024:1024 --ulimit nproc=32768:32768)
root=$(buildah from --arch "$debian" scratch)
buildah add --quiet "$root" "$work/root.tar" / >&2
buildah commit --quiet --rm "$root" localhost/root >&2
buildah build --quiet --pull=never "${limits[@]}" --platform "linux/$debian" --build-arg BASE=localhost/root --tag localhost/base "$source" >&2

# What people expect in it, and that it is no image for root.
container=$(buildah from --pull=never "${limits[@]}" --arch "$debian" localhost/base)
# shellcheck disable=SC2016 # for the shell in the container
buildah run "$container" -- sh -ec '
    test "$(id -u)" = 1000
    touch "$HOME/file"
    for tool in bash curl git jq make python3 rg tini; do "$tool" --version; done >/dev/null
    python3 -m venv "$HOME/venv" && "$HOME/venv/bin/pip" --version' >&2
buildah push --quiet localhost/base "oci-archive:$archive.partial" >&2
mv "$archive.partial" "$archive"
say "$arch image in $((SECONDS - started)) s"
finished "$archive"
forget_old "$cache/sandbox-image/$arch-"
