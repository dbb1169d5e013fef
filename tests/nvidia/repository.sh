#!/usr/bin/env bash
# Makes a signed STAND-IN for NVIDIA's apt repositories, with their package names. Prints its directory, in which
# `repositories` is the file for MUSTER_NVIDIA_REPOSITORIES.
#
# Branch 550 is Debian's driver, and branch 999 does not compile. The container toolkit is built from NVIDIA's Go module,
# because Debian has no package of it.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"
# shellcheck source=tests/nvidia/packing.sh
. "$repo/tests/nvidia/packing.sh"

toolkit_module=github.com/NVIDIA/nvidia-container-toolkit toolkit_version=1.20.2
out=$cache/nvidia-stand-in/$(cat "$0" "$repo/tests/nvidia/packing.sh" | short_hash)
lock nvidia-stand-in
if [ -d "$out" ]; then finished "$out"; exit 0; fi
command -v go >/dev/null || die "the container toolkit needs Go 1.21 or newer" "install golang-go of Debian 13, or go of conda-forge"
"$repo/scripts/setup.sh" compile images nvidia test-nvidia
enter_work_directory
mkdir -p lists/partial

repack_driver() {
    local version file apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/sources.list" -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work")
    local libraries=nvidia-driver-cuda/usr/lib/x86_64-linux-gnu
    "$repo/scripts/debian13.sh" update x86_64
    export APT_CONFIG=$cache/debian13/amd64/apt.conf
    sed 's/ main / contrib non-free /' "$cache/debian13/amd64/etc/apt/sources.list" >sources.list
    "${apt[@]}" update >&2
    "${apt[@]}" download nvidia-{open-kernel-dkms,smi,modprobe,persistenced} firmware-nvidia-gsp libcuda1 \
        libnvidia-{ml1,cfg1,nvvm4,ptxjitcompiler1,pkcs11-openssl3} >&2
    version=$(dpkg-deb --field libcuda1_*.deb Version | cut -d- -f1)
    mv nvidia-{modprobe,persistenced}_*.deb firmware-*.deb pool

    dpkg -x nvidia-open-kernel-dkms_*.deb nvidia-kernel-open-dkms
    # The function has a fourth argument since Linux 6.12.97.
    sed -Ei 's/(pci_resize_resource\(pci_dev, [^,]*, [^,)]*)\)/\1, 0)/' nvidia-kernel-open-dkms/usr/src/*/nvidia/nv-pci.c
    pack nvidia-kernel-open-dkms "$version" 'Depends: dkms'

    # Debian keeps these files in private directories, and selects them with alternatives.
    for file in lib*.deb nvidia-smi_*.deb; do dpkg -x "$file" debian; done
    install -D -t nvidia-driver-cuda/usr/bin debian/usr/lib/nvidia/current/nvidia-smi
    find debian -name 'lib*.so.*' -type f -exec install -D -m 644 -t "$libraries" {} +
    pack nvidia-driver-cuda "$version" 'Depends: nvidia-modprobe, nvidia-persistenced' 'Provides: libnvidia-cfg1'
}

# The layout follows packaging/debian of the module.
build_toolkit() {
    local source root=nvidia-container-toolkit-base
    GOBIN=$work/$root/usr/bin go install \
        -ldflags "-s -w '-extldflags=-Wl,--export-dynamic,--unresolved-symbols=ignore-in-object-files,-z,lazy'" \
        "$toolkit_module"/cmd/nvidia-{container-runtime,ctk,cdi-hook}@v$toolkit_version
    source=$(go list -m -f '{{.Dir}}' "$toolkit_module@v$toolkit_version")
    install -D -m 644 -t $root/lib/systemd/system "$source"/deployments/systemd/nvidia-cdi-refresh.{service,path}
    install -D -m 644 -t $root/lib/udev/rules.d "$source"/deployments/udev/*.rules
    install -D "$source/packaging/debian/$root.postinst" $root/DEBIAN/postinst
    pack $root $toolkit_version
}

# Without the pins, apt would prefer all of these.
pack_newer_versions() {
    local name source=nvidia-kernel-open-dkms/usr/src/nvidia-999.1
    mkdir -p $source
    touch $source/dkms.conf
    echo 'int main(void) { return removed_from_the_kernel(); }' >$source/modules.c
    for name in nvidia-kernel-open-dkms nvidia-driver-cuda firmware-nvidia-gsp nano; do pack $name 999.1; done
}

repack_driver
build_toolkit
pack_newer_versions
sign_pool "$out" NVIDIA
publish pool "$out"
finished "$out"
forget_old "$cache/nvidia-stand-in/"
