#!/usr/bin/env bash
# A Debian 13 system as people have it before they hear of Muster: Docker, a firewall, a network configuration and users of its
# own. The test of `muster adopt` boots it with its own systemd, inside systemd-nspawn; `make soak` boots one for arm64 in QEMU.
# Prints the folder, which nobody may change.
#
#   machine.sh [ARCH]      x86_64 or aarch64; by default this machine's
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

here=$repo/tests/system
debian13=$repo/scripts/debian13.sh
arch=${1:-$(uname -m)}
# systemd-container is for the test itself, which runs nspawn from here: then it needs nothing on the host.
packages=(systemd systemd-sysv systemd-container dbus iproute2 nftables docker.io iptables openssh-server sudo procps)
# A virtual machine has a kernel of its own, a container has not.
if [ "$arch" != "$(uname -m)" ]; then packages+=("linux-image-$(debian_arch "$arch")" initramfs-tools); fi
options=(--variant=essential --mode=root --format=tar
    --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*'
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/info/*')

"$debian13" update "$arch"
key=$({ cat "$here/machine.sh" && "$debian13" closure "$arch" "${packages[@]}"; } | short_hash)
out=$cache/machine/$arch-$key
lock "machine-$arch"
if [ -e "$out/etc/hostname" ]; then finished "$out"; exit 0; fi

can_run "$arch"
mirror=$(debian_mirror debian)
security=$(debian_mirror debian-security)
say "building a Debian for adopted machines (a minute; ten for another architecture)"
rm -rf "$out.partial"
mkdir -p "$out.partial"
root=$out.partial
mmdebstrap --quiet "${options[@]}" --architectures="$(debian_arch "$arch")" \
    --include="$(IFS=,; echo "${packages[*]}")" --keyring=/usr/share/keyrings/debian-archive-keyring.gpg \
    trixie - "deb $mirror trixie main" "deb $mirror trixie-updates main" "deb $security trixie-security main" |
    tar -C "$root" --numeric-owner -x
rm -rf "$root"/var/cache/apt/* "$root"/var/lib/apt/lists/*

# Its own name, network and firewall. Only SSH comes in: not even the provisioner's broadcasts.
echo spark >"$root/etc/hostname"
printf '127.0.0.1 localhost\n127.0.1.1 spark\n' >"$root/etc/hosts"
cat >"$root/etc/systemd/network/lan.network" <<'CONF'
[Match]
Name=eth0
[Network]
Address=10.77.0.14/24
Gateway=10.77.0.1
LinkLocalAddressing=no
CONF
cat >"$root/etc/nftables.conf" <<'CONF'
#!/usr/sbin/nft -f
flush ruleset
table inet own {
    chain input {
        type filter hook input priority filter; policy drop;
        ct state established,related accept
        iif lo accept
        tcp dport 22 accept
    }
}
CONF
# An administrator who is not root.
echo 'admin:x:1000:1000::/home/admin:/bin/bash' >>"$root/etc/passwd"
echo 'admin:x:1000:' >>"$root/etc/group"
echo 'admin:*:20000:0:99999:7:::' >>"$root/etc/shadow"
install -d -m 700 -o 1000 -g 1000 "$root/home/admin"
echo 'admin ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/admin"
chmod 440 "$root/etc/sudoers.d/admin"
wants=$root/etc/systemd/system/multi-user.target.wants
mkdir -p "$wants" "$root/etc/systemd/system/sysinit.target.wants"
ln -sfn /usr/lib/systemd/system/systemd-networkd.service "$wants/systemd-networkd.service"
ln -sfn /usr/lib/systemd/system/nftables.service "$root/etc/systemd/system/sysinit.target.wants/nftables.service"
# The host's clock and kernel are not this machine's to change; nobody sits in front of it.
for unit in systemd-timesyncd systemd-modules-load systemd-sysctl systemd-udevd console-getty getty@tty1 \
    systemd-networkd-wait-online systemd-firstboot; do
    ln -sfn /dev/null "$root/etc/systemd/system/$unit.service"
done
for timer in apt-daily apt-daily-upgrade dpkg-db-backup e2scrub_all fstrim systemd-tmpfiles-clean; do
    ln -sfn /dev/null "$root/etc/systemd/system/$timer.timer"
done
publish "$root" "$out"
say "the Debian for adopted machines has $(du -sm "$out" | cut -f1) MiB"
finished "$out"
forget_old "$cache/machine/$arch-"
