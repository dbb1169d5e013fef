#!/bin/sh
# Runs inside a container with its own OS, and shows it the DGX Spark that is recorded in /opt/spark. Its NIC, disks, processor
# and programs stay what they are.
#
#   pose-as-spark.sh [gpu]      with `gpu`, it also gets the PCI devices and the files of NVIDIA's driver
set -e
[ "$(cat /run/systemd/container)" = systemd-nspawn ]
cd /opt/spark

# Covers a directory of the kernel with one that has the same entries, and can get more.
make_extensible() {
    original=$(mktemp -d /run/original.XXXXXX)
    mount --rbind "$1" "$original"
    mount --make-rprivate "$original"
    mount -t tmpfs -o mode=755 tmpfs "$1"
    for entry in "$original"/*; do
        if [ -d "$entry" ]; then mkdir "$1/${entry##*/}"; else touch "$1/${entry##*/}"; fi
        mount --rbind "$entry" "$1/${entry##*/}"
    done
}

[ -d /sys/class/dmi ] || { make_extensible /sys/class && mkdir /sys/class/dmi; }
mount --bind machine/sys/class/dmi /sys/class/dmi
# Linux has this file since 6.1.
[ -e /proc/sys/kernel/arch ] || { make_extensible /proc/sys/kernel && touch /proc/sys/kernel/arch; }
mount --bind machine/proc/sys/kernel/arch /proc/sys/kernel/arch
cat >/usr/local/bin/uname <<'SCRIPT'
#!/bin/sh
if [ "$*" = -m ]; then cat /proc/sys/kernel/arch; else /usr/bin/uname "$@"; fi
SCRIPT
chmod 755 /usr/local/bin/uname

[ "${1:-}" = gpu ] || exit 0
mount -t tmpfs tmpfs /sys/bus
mkdir -p /sys/bus/pci/devices
ln -s "$PWD"/machine/sys/bus/pci/devices/* /sys/bus/pci/devices
# Without its disk, the NVMe controller would count as failed.
rm /sys/bus/pci/devices/0004:01:00.0
mount --bind gpu/sys/module /sys/module
mount --bind gpu/proc/driver /proc/driver
cp gpu/usr/bin/* /usr/bin
