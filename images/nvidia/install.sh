#!/usr/bin/env bash
# Completes a node image that has NVIDIA's packages: adds the modules, and limits the services to machines with a GPU.
#
#   install.sh ROOT KERNEL-RELEASE MODULES ARCH     MODULES comes from modules.sh or spark.sh
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

root=$1 release=$2 modules=$3 arch=${4:?usage: install.sh ROOT KERNEL-RELEASE MODULES ARCH}
units=$root/etc/systemd/system
# The first creates the device files. The second keeps the GPU initialised between pods.
services=(nvidia-cdi-refresh.service nvidia-persistenced.service)

install -D -m 644 -t "$root/usr/lib/modules/$release/updates" "$modules"/*.ko.zst
depmod -b "$root" "$release"

# The packages load the driver and start their services on every machine.
rm -f "$units"/*.{wants,requires}/nvidia* "$root"/{etc,usr/lib}/modules-load.d/*nvidia*
install -D -m 644 "$repo/images/nvidia/services.conf" "$units/nvidia-.service.d/muster.conf"
for service in "${services[@]}"; do ln -s "/usr/lib/systemd/system/$service" "$units/multi-user.target.wants/"; done
# A node cannot update the cache in which the container runtime looks for libraries.
can_run "$arch"
chroot "$root" ldconfig

# If NVIDIA changes its packages, that must show here and not on a node.
report_missing() { die "the image lacks $1, which NVIDIA's driver needs" "choose another branch, or update Muster"; }
mapfile -t firmware < <(modinfo -F firmware "$modules/nvidia.ko.zst")
binaries=(/usr/bin/nvidia-{smi,ctk,container-runtime,persistenced} "/usr/lib/$arch-linux-gnu"/lib{cuda,nvidia-ml}.so.1)
for file in "${binaries[@]}" "${services[@]/#//usr/lib/systemd/system/}" "${firmware[@]/#//usr/lib/firmware/}"; do
    chroot "$root" test -e "$file" || report_missing "$file"
done
# Ubuntu's packages come without their dependencies. ldd itself fails for a static program.
lacking=$({ chroot "$root" ldd "${binaries[@]}" 2>/dev/null || true; } | awk '/=> not found/ { print $1 }' | sort -u | xargs)
[ -z "$lacking" ] || report_missing "$lacking"
for module in $(modinfo -F depends "$modules"/*.ko.zst | tr , ' '); do
    modinfo -b "$root" -k "$release" "$module" >/dev/null || report_missing "the module $module"
done
