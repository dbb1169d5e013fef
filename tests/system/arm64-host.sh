#!/usr/bin/env bash
# A small Debian 13 for arm64, which QEMU boots as a provisioner. Its kernel has pages of 16 KiB, as that of a Raspberry Pi 5.
# Prints a directory with `kernel`, `initrd` and `root/`, which nobody may change. The host's address is 10.77.0.20.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

debian13=$repo/scripts/debian13.sh
packages=(systemd systemd-sysv dropbear-bin time)
"$debian13" update aarch64
kernel=$("$debian13" kernel aarch64)-16k
key=$({ cat "$0" && echo "$kernel" && "$debian13" closure aarch64 "${packages[@]}"; } | short_hash)
out=$cache/arm64-host/$key
lock arm64-host
if [ -d "$out" ]; then finished "$out"; exit 0; fi

[ "$(uname -m)" = aarch64 ] || "$repo/scripts/setup.sh" foreign
can_run aarch64
say "building $out (some minutes)"
new=$out.partial root=$out.partial/root debs=$out.partial/debs initrd=$out.partial/early
rm -rf "$new"
mkdir -p "$root" "$initrd"/{dev,root}
mmdebstrap --quiet --variant=essential --mode=root --format=tar --architectures=arm64 --include="${packages[*]}" \
    --keyring=/usr/share/keyrings/debian-archive-keyring.gpg trixie - "deb $(debian_mirror debian) trixie main" |
    tar -C "$root" --numeric-owner -x
printf '%s\n' '[Service]' 'ExecStart=dropbear -F -E -R' >"$root/etc/systemd/system/ssh.service"
ln -s ../ssh.service "$root/etc/systemd/system/multi-user.target.wants/"
mkdir -p "$root/etc/dropbear" "$root/root/.ssh"

# The initrd loads all drivers and sets the address, because installing udev and a kernel under emulation takes long.
"$debian13" unpack aarch64 "$debs" "linux-image-$kernel" busybox-static
depmod -b "$debs/usr" "$kernel"
cp "$debs/boot/vmlinuz-$kernel" "$new/kernel"
cp "$debs/usr/bin/busybox" "$initrd/"
{
    echo '#!/busybox sh'
    modprobe -d "$debs/usr" -S "$kernel" --show-depends -a virtio_pci virtio_blk virtio_net crc32c_generic ext4 |
        awk '$1 == "insmod" && !seen[$2]++ { print $2 }' | while read -r module; do
        xz -dc "$module" >"$initrd/$(basename "$module" .xz)"
        echo "/busybox insmod /$(basename "$module" .xz)"
    done
    echo '/busybox ip address add 10.77.0.20/24 broadcast + dev eth0; /busybox ip link set eth0 up'
    echo '/busybox mount -t devtmpfs dev /dev; /busybox mount -t ext4 /dev/vda /root; exec /busybox switch_root /root /sbin/init'
} >"$initrd/init"
chmod +x "$initrd/init"
(cd "$initrd" && find . | cpio --quiet -o -H newc) >"$new/initrd"
rm -rf "$debs" "$initrd"
publish "$new" "$out"
finished "$out"
forget_old "$cache/arm64-host/"
