#!/usr/bin/env bash
# Makes a signed STAND-IN for the repositories of `[image] spark`, with Ubuntu's names, layout and compression. The file
# `repositories` in it is for MUSTER_SPARK_REPOSITORIES, and `repositories.wrong-*` pin another key.
#
#   spark-repository.sh DIRECTORY [--bootable]
#
# With --bootable, the kernel of branch 580 is Debian's, whose configuration then falsely claims CONFIG_ARM_SMMU_V3_SVA.
# Nothing of NVIDIA's is real. The other branches each have one fault.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"
# shellcheck source=tests/nvidia/packing.sh
. "$repo/tests/nvidia/packing.sh"

out=$(realpath -m "${1:?usage: spark-repository.sh DIRECTORY [--bootable]}") is_bootable=${2:-}
architecture=arm64 compression=zstd
enter_work_directory

write_file() { # PATH LINE...
    mkdir -p "$(dirname "$1")"
    printf '%s\n' "${@:2}" >"$1"
}

write_programs() { # PATH...
    local path
    for path; do write_file "$path" '#!/bin/sh' && chmod +x "$path"; done
}

# Ubuntu's modules are in /lib and use zstd, and its kernel unpacks itself.
repack_debian_kernel() { # RELEASE
    local modules=linux-modules-$1
    "$repo/scripts/debian13.sh" unpack aarch64 debian "linux-image-$1"
    mkdir -p "linux-image-$1/boot" "$modules"/{boot,lib}
    "$repo/images/netboot/pack-kernel.sh" "debian/boot/vmlinuz-$1" "linux-image-$1/boot/vmlinuz-$1"
    mv "debian/boot/config-$1" "$modules/boot"
    mv debian/usr/lib/modules "$modules/lib"
    # shellcheck disable=SC2016 # for the inner shell
    find "$modules" -name '*.ko.xz' -print0 | xargs -0 -n 64 -P "$(nproc)" sh -ec 'xz -d "$@"; for f; do zstd -q --rm "${f%.xz}"; done' sh
}

pack_kernel() { # RELEASE CONFIGURATION-LINE
    mkdir -p "linux-modules-$1/boot"
    echo "$2" >>"linux-modules-$1/boot/config-$1"
    pack "linux-image-$1" 1
    pack "linux-modules-$1" 1
}

# The modules have only the section that modinfo reads.
pack_driver() { # BRANCH RELEASE [VERSION-OF-THE-MODULES] [KERNEL-OF-THE-MODULES]
    local name version=$1.1.0 modules=linux-modules-nvidia-$1-open-$2
    printf '%s\0' "version=${3:-$version}" "vermagic=${4:-$2} SMP" "firmware=nvidia/$version/gsp_ga10x.bin" >modinfo
    objcopy -I binary -O elf64-little --rename-section .data=.modinfo modinfo module
    for name in nvidia{,-uvm,-modeset,-drm}; do install -D -m 644 module "$modules/lib/modules/$2/kernel/nvidia-$1-open/$name.ko"; done
    pack "$modules" 1
    pack "linux-modules-nvidia-$1-open-nvidia-hwe-24.04" 1 "Depends: $modules (= 1-1), nvidia-kernel-common-$1 (>= $version)"

    write_file "nvidia-kernel-common-$1/lib/udev/rules.d/71-nvidia.rules"
    write_programs "nvidia-kernel-common-$1/sbin/ub-device-create" "nvidia-utils-$1/usr/bin/nvidia-smi" \
        "nvidia-compute-utils-$1/usr/bin/nvidia-persistenced"
    write_file "nvidia-compute-utils-$1/lib/systemd/system/nvidia-persistenced.service" '[Service]' Type=forking \
        'ExecStart=/usr/bin/nvidia-persistenced --user nvidia-persistenced --no-persistence-mode --verbose'
    write_file "nvidia-firmware-$1-$version/lib/firmware/nvidia/$version/gsp_ga10x.bin"
    pack "nvidia-kernel-common-$1" "$version" "Depends: nvidia-firmware-$1-$version"
    for name in {libnvidia-{compute,cfg1},nvidia-{utils,compute-utils}}-"$1" "nvidia-firmware-$1-$version"; do pack "$name" "$version"; done
}

# Its cuInit fails while /run/cuda-fails exists.
compile_libraries() { # DIRECTORY
    local name
    mkdir -p "$1"
    for name in lib{cuda,nvidia-ml}.so.1; do
        "$build_cache/tools/bin/python-zig" cc -target aarch64-linux-gnu.2.28 -Os -s -shared "-Wl,-soname,$name" -DGPUS=1 \
            '-DINIT=access("/run/cuda-fails", F_OK) ? 0 : 3' -o "$1/$name" "$repo/tests/nvidia/libcuda.c"
    done
}

pack_toolkit() {
    local name=nvidia-container-toolkit-base
    write_programs $name/usr/bin/nvidia-{ctk,container-runtime}
    write_file $name/lib/systemd/system/nvidia-cdi-refresh.service '[Service]' Type=oneshot 'ExecStart=/usr/bin/nvidia-ctk cdi generate'
    pack $name 1
}

release=7.0.0-1-nvidia
if [ -n "$is_bootable" ]; then
    release=$("$repo/scripts/debian13.sh" kernel aarch64)
    repack_debian_kernel "$release"
    compile_libraries libnvidia-compute-580/usr/lib/aarch64-linux-gnu
fi
pack_kernel "$release" CONFIG_ARM_SMMU_V3_SVA=y
pack_driver 580 "$release"
pack_toolkit

pack_driver 901 "$release"
rm pool/libnvidia-compute-901_*
pack_kernel 7.0.0-2-nvidia '# CONFIG_ARM_SMMU_V3_SVA is not set'
pack_driver 902 7.0.0-2-nvidia
pack_driver 903 "$release" 903.0.9
pack_driver 904 "$release" '' 6.8.0-1-nvidia

sign_pool "$out" Ubuntu noble-updates main
publish pool "$out"
