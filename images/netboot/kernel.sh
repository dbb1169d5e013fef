# Chooses the kernel of the boot image and the node image: Debian's, or Ubuntu's for a DGX Spark. Sourced, never run.
# shellcheck shell=bash disable=SC2034,SC2154 # the variables come from lib.sh, and go to the build scripts

# Sets `release`, `kernel_versions`, and `spark`, which is the result of spark.sh or empty.
choose_kernel() { # ARCH
    local packages
    spark=''
    if wants_spark; then
        spark=$("$repo/images/nvidia/spark.sh")
        release=$(<"$spark/release") kernel_versions=$(<"$spark/versions")
    else
        release=$("$repo/scripts/debian13.sh" kernel "$1")
        packages=$("$repo/scripts/debian13.sh" kernel-packages "$1")
        mapfile -t kernel_packages <<<"$packages"
        kernel_versions=$("$repo/scripts/debian13.sh" versions "$1" "${kernel_packages[@]}")
    fi
}

unpack_kernel() { # ARCH DIRECTORY
    if wants_spark; then cp -a "$spark/kernel/." "$2"; else "$repo/scripts/debian13.sh" unpack "$1" "$2" "${kernel_packages[@]}"; fi
}
