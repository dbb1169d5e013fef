#!/usr/bin/env bash
# Runs the fault tests of tests/lab/README.md.
#
#   faults.sh OPTIONS...    `lab faults` with these: `scripts/faults.sh --only power-cut --seed 7`
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

# Two tests change between two kernels. The older one is built first, because all else takes the newest build.
older_kernel() {
    scripts/setup.sh images
    scripts/debian13.sh update x86_64
    MUSTER_KERNEL=$(scripts/debian13.sh kernels x86_64 | grep -Fvx "$(scripts/debian13.sh kernel x86_64)" | tail -n 1) ||
        die "Debian 13 has only one kernel" "try again after its next security update"
    export MUSTER_KERNEL
    images/netboot/build.sh x86_64
    images/node/build.sh x86_64
}
case "$*" in *new-system* | *first-release*) (older_kernel >/dev/null) ;; esac
case "$*" in *custom-image*) scripts/fresh-images.sh --to target/programs/custom-image x86_64 backports htop >/dev/null ;; esac
case "$*" in *nvidia*) tests/nvidia/prepare.sh target/programs/nvidia ;; esac
case "$*" in *first-release*) images/lab/old-release.sh e636d78 >/dev/null ;; esac
case "$*" in *new-drivers*) images/lab/old-release.sh 5f63e8dc-qemu >/dev/null ;; esac
case "$*" in *real-pod* | *sick-node*) MUSTER_KUBERNETES=$(scripts/kubernetes.sh) K3S_STANDIN_ETCD=$(real_etcd) && export MUSTER_KUBERNETES K3S_STANDIN_ETCD ;; esac
# Only `own-system` and `spark` have an arm64 machine, whose images take long.
case "$*" in
*--only[\ =]spark*) tests/nvidia/prepare-spark.sh target/programs/spark ;;
*own-system*)
    scripts/setup.sh images foreign
    tests/system/machine.sh aarch64 >/dev/null
    ;;
*) export MUSTER_LAB_ARCHITECTURES=${MUSTER_LAB_ARCHITECTURES:-x86_64} ;;
esac

run_lab faults "$@"
