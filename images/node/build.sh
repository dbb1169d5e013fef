#!/usr/bin/env bash
# The node image for one architecture: Debian 13's base, the kernel's modules (no kernel, no boot loader), our
# units and links, as one compressed EROFS file system, which cannot be changed. Prints the folder:
#
#   root.erofs  manifest.json
#
#   build.sh ARCH                      x86_64 or aarch64; as root
#   build.sh ARCH --for-containers     without modules and firmware, which container machines never load
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"
# shellcheck source=images/netboot/kernel.sh
. "$repo/images/netboot/kernel.sh"
# shellcheck source=images/netboot/drivers.sh
. "$repo/images/netboot/drivers.sh"

arch=${1:?usage: build.sh ARCH}
for_containers=${2:-}
[[ $for_containers =~ ^(--for-containers)?$ ]] || die "unknown option \`$2\`" "--for-containers"
here=$repo/images/node
debian13=$repo/scripts/debian13.sh
[ "$(id -u)" = 0 ] || die "must run as root to keep owners"

"$debian13" update "$arch"
choose_kernel "$arch"
if wants_nvidia; then nvidia_modules=$("$repo/images/nvidia/modules.sh" "$release"); fi
if wants_spark; then nvidia_modules=$spark/modules; fi
base=$("$here/base.sh" "$arch")
mapfile -t firmware < <(column "$repo/images/netboot/packages" | grep '^firmware-')
builds=$cache/node${for_containers:+-containers}
if wants_backports || wants_gpu_driver || [ ${#extra_packages[@]} != 0 ]; then builds+=-custom; fi
# mkfs.erofs of Debian 13, because Debian 12's makes larger images. It runs here, so it is this machine's.
tools=$("$debian13" closure "$(uname -m)" erofs-utils)
key=$({
    (cd "$here" && find . -type f ! -name base.sh -exec sha256sum {} + | sort -k2 && find . -type l -printf '%p %l\n' | sort)
    basename "$base"
    cat "$repo"/images/netboot/{drivers.sh,modules.excluded}
    if wants_gpu_driver; then cat "$repo"/images/nvidia/{install.sh,services.conf} "$nvidia_modules"/*; fi
    "$debian13" versions "$arch" "${firmware[@]}"
    echo "$kernel_versions${spark##*/}"
    echo "$tools$for_containers" "${extra_packages[@]}"
} | short_hash)
out=$builds/$arch-$key
lock "node-$arch$for_containers"
if [ -e "$out/manifest.json" ]; then finished "$out"; exit 0; fi

say "building the node image for $arch"
mkdir -p "$builds"
work=$(mktemp -d "$builds/.build-XXXXXX")
trap 'rm -rf "$work"' EXIT
root=$work/root debs=$work/debs parts=$work/parts
mkdir -p "$root" "$debs" "$parts"
tar -C "$root" --numeric-owner -xpf "$base"

# --- modules of the boot image's kernel, without those no node needs; zstd, because xz takes five times as long
# to unpack at each boot (and from files, not pipes: kmod wants the size in the frame's header) ---
add_modules() {
    "$debian13" unpack "$arch" "$debs" "${firmware[@]}"
    unpack_kernel "$arch" "$debs"
    modules=$debs/usr/lib/modules/$release
    # Newer packages have the kernel and its configuration beside the modules.
    rm -f "$modules"/vmlinuz*
    [ ! -e "$modules/config" ] || install -D "$modules/config" "$debs/boot/config-$release"
    [ -e "$debs/lib" ] || ln -s usr/lib "$debs/lib"
    depmod -b "$debs" "$release"
    mapfile -t nics < <(list_nic_drivers "$modules")
    mapfile -t graphics < <(grep -oP '^[^:]*/\K(i915|xe)(?=\.ko)' "$modules/modules.dep")
    to=$root/usr/lib/modules/$release
    mkdir -p "$root/usr/lib/modules" "$root/usr/lib/firmware"
    cp -a "$modules" "$to"
    while read -r folder; do rm -rf "$to/kernel/$folder"; done < <(column "$here/modules.pruned")
    # These depend on modules in pruned folders, such as raw flash and HDMI's remote control.
    list_module_files "$debs" "$release" "${nics[@]}" "${graphics[@]}" | (cd "$modules" && xargs cp -a --parents -t "$to")
    # shellcheck disable=SC2016 # for the inner shell
    find "$to" -name '*.ko.xz' -print0 |
        xargs -0 -r -n 64 -P "$(nproc)" sh -ec 'xz -d "$@"; for f; do zstd -q -9 --rm "${f%.xz}"; done' sh
    depmod -b "$root" "$release"
    # Longhorn reads the kernel's configuration to find out whether it supports NFS and dm-crypt.
    install -D -m 644 "$debs/boot/config-$release" "$root/boot/config-$release"
    copy_firmware "$to" "$debs/usr/lib/firmware" "$root/usr/lib/firmware"
    lacking=$(list_lacking_files "$debs" "$root" "$release" "${nics[@]}" | xargs)
    if [ -z "$lacking" ]; then return; fi
    lacking="the node image lacks files for NIC drivers of the boot image: $lacking"
    if wants_backports || wants_spark; then say "warning: $lacking"; else die "$lacking" "correct images/node/modules.pruned"; fi
}
[ -n "$for_containers" ] || add_modules
if wants_spark; then cp -a "$spark/driver/." "$root"; fi
if wants_gpu_driver; then "$repo/images/nvidia/install.sh" "$root" "$release" "$nvidia_modules" "$arch"; fi

# --- our files, links and masks ---
# What Debian's scripts left behind and a read-only root with its own data elsewhere must not have; sshd
# starts when somebody calls. rpcbind listens on every address: only an NFSv3
# mount with locks starts it. The names for iSCSI and NVMe would be the same on all nodes. udev's hardware database has
# vendors' names and keyboards: 13 MB, and udev would search it for every device. Some of its rules are for desktops.
rm -rf "$root"/etc/ssh/ssh_host_* "$root"/etc/{hosts,resolv.conf,hostname,machine-id,mtab} "$root"/etc/init.d \
    "$root"/etc/rc?.d "$root"/etc/cron.* "$root"/etc/systemd/system/*.wants/{getty@tty1,e2scrub_reap}.service \
    "$root"/etc/systemd/system/timers.target.wants/{dpkg-db-backup,e2scrub_all}.timer \
    "$root"/etc/systemd/system/multi-user.target.wants/ssh.service \
    "$root"/etc/systemd/system/{multi-user.target.wants/rpcbind.service,sockets.target.wants/rpcbind.socket} \
    "$root"/etc/nvme/host{id,nqn} "$root"/etc/iscsi/initiatorname.iscsi \
    "$root"/usr/lib/udev/hwdb.{d,bin} \
    "$root"/usr/lib/udev/rules.d/*-{alsa,v4l,sound-card,camera,sensor,joystick,mouse,touchpad,fido-id,seat,seat-late,uaccess,mtd,probe_mtd,autosuspend}.rules \
    "$root"/etc/{passwd,group,shadow,gshadow,subuid,subgid}-
rmdir "$root"/{mnt,srv} # they become links into /var
cp -a --no-preserve=ownership "$here/root/." "$root/"
chown -hR 0:0 "$root"/etc/{ssh,systemd,sysctl.d,tmpfiles.d,modprobe.d,modules-load.d,chrony,rancher,iscsi} "$root"/usr/local/bin "$root"/opt
find "$root" -name .keep -delete
ln -s ../proc/self/mounts "$root/etc/mtab"
for unit in $(column "$here/masked"); do ln -sfn /dev/null "$root/etc/systemd/system/$unit"; done
mkdir -p "$root/etc/systemd/system-generators"
for generator in $(column "$here/generators.masked"); do
    ln -sfn /dev/null "$root/etc/systemd/system-generators/$generator"
done
# kubelet wants its plugin folder here, whatever its flags say.
mkdir -p "$root/usr/libexec/kubernetes/kubelet-plugins/volume"
ln -s /var/lib/kubelet/plugins-exec "$root/usr/libexec/kubernetes/kubelet-plugins/volume/exec"

# --- /var is the data partition: what must be there at first goes to the factory folder ---
mkdir -p "$root/usr/lib/muster" "$root/usr/share/factory"
rm -rf "$root"/var/lib/{apt,ucf,systemd} "$root"/var/{{cache,log}/apt,backups,tmp} "$root/var/lib/dbus/machine-id" \
    "$root"/var/lib/dpkg/{lock*,triggers/Lock,*-old,updates} "$root/var/lib/shells.state"
# The service of an added package may expect its directories here.
find "$root"/var/{cache,log,spool} ! -type d -delete
mv "$root/var/lib/dpkg" "$root/usr/lib/muster/dpkg"
ln -s ../../usr/lib/muster/dpkg "$root/var/lib/dpkg"
mkdir -p "$root"/var/{cache,log/journal,tmp,spool,lib/systemd}
chmod 1777 "$root/var/tmp"
ln -sfn /etc/machine-id "$root/var/lib/dbus/machine-id"
mv "$root/var" "$root/usr/share/factory/var"
mkdir -m 755 "$root/var"
printf 'VERSION=%s\nKERNEL=%s\nARCH=%s\n' "debian-13-$key" "$release" "$arch" >"$root/usr/lib/muster/image"

# --- one EROFS file, the same bytes each time ---
mapfile -t packages < <(cut -d ' ' -f 1 <<<"$tools")
"$debian13" unpack "$(uname -m)" "$work/tools" "${packages[@]}"
loader=$(find "$work/tools" -name 'ld-linux-*' | head -n 1)
library=$(dirname "$(find "$work/tools" -name liblz4.so.1)")
# A node unpacks files when it reads them: LZ4 is fastest at that, and with small clusters it unpacks little else.
"$loader" --library-path "$library" "$work/tools/usr/bin/mkfs.erofs" --quiet -z lz4hc,level=9 -C 4096 -b 4096 \
    -L muster-root -U clear -T "$SOURCE_DATE_EPOCH" "$parts/root.erofs" "$root"
# The space keeps a package name such as `2048` from becoming a number.
python3 "$repo/scripts/manifest.py" "$parts" arch="$arch" kernel_release="$release" version="debian-13-$key" \
    built_at="$(date +%s)" extra_packages="${extra_packages[*]} " ${spark:+"spark=$spark_branch"} \
    packages="$(sed -n '/^Package: /{s///;h}; /^Version: /{s///;H;g;s/\n/ /p}' "$root/usr/lib/muster/dpkg/status" | sort)" \
    >"$work/manifest.json"
mv "$work/manifest.json" "$parts/manifest.json"
publish "$parts" "$out"
say "$arch: $(($(stat -c %s "$out/root.erofs") / 1048576)) MiB, for kernel $release${for_containers:+, without its modules}"
finished "$out"
forget_old "$builds/$arch-"
