#!/usr/bin/env bash
# Puts the stand-ins for k3s and Kata Containers into a folder with the same paths and file names as their releases on
# GitHub, and with digests. `muster fetch` can download from it. Prints the folder.
#
# The files of k3s for arm64 have the program for x86-64, too: they are only downloaded.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"
cd "$repo"

etcd=$(real_etcd)
k3s=$(MUSTER_LAB_ARCHITECTURES=x86_64 "$repo/images/lab/k3s-standin.sh")
kata=$(MUSTER_LAB_ARCHITECTURES="x86_64 aarch64" "$repo/images/lab/kata.sh")
kata_version=$(basename "$kata")
folder=$repo/target/releases
k3s_assets=$folder/k3s-io/k3s/releases/download/$(basename "$k3s")
kata_assets=$folder/kata-containers/kata-containers/releases/download/$kata_version
kata_data=$folder/repos/kata-containers/kata-containers/releases/tags
rm -rf "$folder"
mkdir -p "$k3s_assets" "$kata_assets" "$kata_data"

# k3s is released as one program that unpacks itself, so this packs the stand-in and its etcd in the same way.
one_program() { # FOLDER
    cat "$repo/images/lab/k3s-head.sh"
    # The stand-in restores snapshots with etcdutl.
    tar -c -C "$1" k3s standin-version etcd -C "${etcd%/*}" etcdutl
}

assets=()
for arch in x86_64 aarch64; do
    debian=$(debian_arch "$arch")
    program=k3s-$debian
    [ "$arch" = aarch64 ] || program=k3s
    images=k3s-airgap-images-$debian.tar.zst
    archive=kata-static-$kata_version-$debian.tar.zst
    one_program "$k3s/x86_64" >"$k3s_assets/$program"
    tar -C "$k3s/x86_64" -c STAND-IN | zstd -q >"$k3s_assets/$images"
    (cd "$k3s_assets" && sha256sum "$program" "$images" >"sha256sum-$debian.txt")
    cp "$kata/$arch/kata.tar.zst" "$kata_assets/$archive"
    assets+=("{\"name\": \"$archive\", \"digest\": \"sha256:$(sha256sum <"$kata_assets/$archive" | cut -d' ' -f1)\"}")
done
echo "{\"assets\": [${assets[0]}, ${assets[1]}]}" >"$kata_data/$kata_version"
echo "$folder"
