#!/usr/bin/env bash
# Downloads and checks Ubuntu's linux-nvidia kernel and its prebuilt driver, for a DGX Spark. Nothing is compiled, and no
# script of these packages runs. MUSTER_IMAGE_SPARK is the driver's branch. Prints a directory with:
#
#   kernel/     the kernel and its modules, laid out as in Debian's packages
#   modules/    NVIDIA's modules, as from modules.sh
#   driver/     what the node image gets of the driver and the container toolkit
#   release  versions
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

ubuntu() { "$repo/scripts/debian13.sh" --spark "$1" aarch64 "${@:2}"; }
try_later="try again after Ubuntu's next update, or choose another branch for \`spark\` in [image] of cluster.toml"

# Prints the rest of the name of the dependency that starts with PREFIX and a number.
find_suffix() { # PACKAGE PREFIX
    ubuntu require "$1" || return
    ubuntu depends "$1" | sed -n "s/^$2\([0-9].*\)/\1/p" | sort -u | grep -m 1 . ||
        die "\`$1\` depends on no package \`$2*\`" "$try_later"
}

# Ubuntu 24.04 still has files in /lib and /sbin, which are links in the image.
unpack_merged() { # DIRECTORY PACKAGE...
    local name
    ubuntu unpack "$@"
    for name in lib sbin; do
        [ -d "$1/$name" ] || continue
        mkdir -p "$1/usr/$name"
        cp -al "$1/$name/." "$1/usr/$name"
        rm -r "${1:?}/$name"
    done
}

ubuntu update
open_modules=linux-modules-nvidia-$spark_branch-open
release=$(find_suffix "$open_modules-nvidia-hwe-24.04" "$open_modules-")
firmware_version=$(find_suffix "nvidia-kernel-common-$spark_branch" "nvidia-firmware-$spark_branch-")
kernel=(linux-{image,modules}-"$release")
if ubuntu require "linux-modules-extra-$release" 2>/dev/null; then kernel+=("linux-modules-extra-$release"); fi
driver=({libnvidia-{compute,cfg1},nvidia-{utils,compute-utils,kernel-common}}-"$spark_branch" "nvidia-firmware-$spark_branch-$firmware_version")
others=("$open_modules-$release" nvidia-container-toolkit-base)
versions=$(ubuntu versions "${kernel[@]}" "${driver[@]}" "${others[@]}")

builds=$cache/spark
out=$builds/aarch64-$({ cat "$0" "$spark_repositories" "$repo/images/nvidia/spark-persistence.conf" && echo "$versions"; } | short_hash)
lock spark
if [ -d "$out" ]; then finished "$out"; exit 0; fi

say "unpacking kernel $release and NVIDIA's driver $firmware_version for the DGX Spark (experimental)"
mkdir -p "$builds"
work=$(mktemp -d "$builds/.build-XXXXXX")
trap 'rm -rf "$work"' EXIT
parts=$work/parts debs=$work/debs
mkdir -p "$parts"/{modules,driver}

unpack_merged "$parts/kernel" "${kernel[@]}"
grep -qsx CONFIG_ARM_SMMU_V3_SVA=y "$parts/kernel"/{"boot/config-$release","usr/lib/modules/$release/config"} ||
    die "kernel $release lacks CONFIG_ARM_SMMU_V3_SVA, without which CUDA does not start on a DGX Spark" \
        "use a repository whose kernel has it in $spark_repositories, or adopt the machine"

unpack_merged "$debs" "${driver[@]}" "${others[@]}"
# Modules, libraries and firmware work only with their own version, and Ubuntu publishes them separately.
driver_version=$(ubuntu versions "${driver[@]}" | sed 's/.* //; s/-.*//' | sort -u | xargs)
for module in "${nvidia_module_names[@]}"; do
    file=$(find "$debs" -name "$module.ko" -print -quit -o -name "$module.ko.zst" -print -quit)
    [ -n "$file" ] || die "\`$open_modules-$release\` has no $module.ko" "$try_later"
    version=$(modinfo -F version "$file") built_for=$(modinfo -F vermagic "$file")
    [ "$version" = "$driver_version" ] ||
        die "the module $module has version $version, which does not match the driver $driver_version" "$try_later"
    [ "${built_for%% *}" = "$release" ] || die "the module $module is for kernel ${built_for%% *}, not $release" "$try_later"
    # They are signed, so they are not stripped.
    if [[ $file = *.zst ]]; then cp "$file" "$parts/modules/"; else zstd -q -9 "$file" -o "$parts/modules/$module.ko.zst"; fi
done

# This leaves out Ubuntu's udev rules and module options, which load the display driver.
(
    cd "$debs"
    for path in usr/{bin,sbin,lib/{aarch64-linux-gnu,firmware,systemd/system/nvidia-{persistenced,cdi-refresh}.service},share/doc/*/copyright}; do
        [ ! -e "$path" ] || cp -al --parents "$path" "$parts/driver"
    done
)
install -D -m 644 "$repo/images/nvidia/spark-persistence.conf" "$parts/driver/etc/systemd/system/nvidia-persistenced.service.d/spark.conf"
echo "$release" >"$parts/release"
echo "$versions" >"$parts/versions"
publish "$parts" "$out"
finished "$out"
forget_old "$builds/aarch64-"
