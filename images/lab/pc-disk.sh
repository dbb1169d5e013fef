#!/usr/bin/env bash
# Writes a small system of somebody else onto an empty disk file, for the fault test `bystander`: a GPT with an ESP, on which
# systemd-boot starts a kernel and a shell. That prints "this PC runs its own system".
#
#   pc-disk.sh DISK NETBOOT DEBIAN    NETBOOT has the parts of an x86-64 boot image, DEBIAN is the root of an x86-64 system
set -euo pipefail
disk=$1 netboot=$2 debian=$3
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

mkdir -p "$work"/root/{lib,lib64} "$work"/esp/{EFI/BOOT,loader/entries}
cp "$debian/usr/bin/dash" "$work/root/sh"
cp "$debian/usr/lib/x86_64-linux-gnu/libc.so.6" "$work/root/lib"
cp "$debian/usr/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2" "$work/root/lib64"
printf '%s\n' '#!/sh' 'echo this PC runs its own system' 'read -r _' >"$work/root/init"
chmod +x "$work/root/init"
(cd "$work/root" && find . | cpio --quiet -o -H newc) >"$work/esp/initrd"
cp "$netboot/linux" "$work/esp"
cp "$netboot/systemd-boot.efi" "$work/esp/EFI/BOOT/BOOTX64.EFI"
printf '%s\n' 'linux /linux' 'initrd /initrd' 'options console=ttyS0 quiet no_timer_check' >"$work/esp/loader/entries/own.conf"

echo 'start=1MiB, size=64MiB, type=uefi' | sfdisk --quiet --label gpt --no-reread --no-tell-kernel "$disk"
mformat -i "$disk@@1M" -F -T $((64 * 2048)) -h 64 -s 32 ::
mcopy -i "$disk@@1M" -s "$work"/esp/* ::
