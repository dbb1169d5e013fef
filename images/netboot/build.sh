#!/usr/bin/env bash
# The boot image's base parts for one architecture, from Debian 13: kernel, stub, loader and an initramfs
# without the agent (that comes as a second archive when a UKI is composed). Prints the folder:
#
#   linux  initrd.base.zst  stub.efi  systemd-boot.efi  release  manifest.json  microcode.cpio (x86_64 only)
#
#   build.sh ARCH     x86_64 or aarch64
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"
# shellcheck source=images/netboot/kernel.sh
. "$repo/images/netboot/kernel.sh"
# shellcheck source=images/netboot/drivers.sh
. "$repo/images/netboot/drivers.sh"

arch=${1:?usage: build.sh ARCH}
efi=$(efi_arch "$arch")
here=$repo/images/netboot
debian13=$repo/scripts/debian13.sh
mapfile -t packages < <(column "$here/packages")

"$debian13" update "$arch"
choose_kernel "$arch"
module_lists=("$here/modules.common" "$here/modules.$arch" ${spark:+"$here/modules.spark"})
builds=$cache/netboot
if wants_backports || wants_spark; then builds+=-custom; fi
# x86's bzImage and Ubuntu's kernel unpack themselves. Debian's arm64 Image gets a program for that, where one can be compiled.
pack=
if [ "$arch" = aarch64 ] && ! wants_spark; then
    if "$here/pack-kernel.sh" --can; then pack=yes; else say "the kernel stays unpacked, 20 MB larger"; fi
fi
microcode=$here/microcode.$arch
if [ -e "$microcode" ]; then packages+=(intel-microcode amd64-microcode); fi
versions=$("$debian13" versions "$arch" "${packages[@]}" && echo "$kernel_versions")
recipe=("$here"/{build,kernel,drivers}.sh "$here/modules.excluded" "${module_lists[@]}")
[ ! -e "$microcode" ] || recipe+=("$microcode")
[ -z "$pack" ] || recipe+=("$here/pack-kernel.sh" "$here"/unpack/Cargo.lock "$here"/unpack/src/*)
key=$({ cat "${recipe[@]}" && echo "$versions${spark##*/}"; } | short_hash)
out=$builds/$arch-$key
lock "netboot-$arch"
if [ -e "$out/manifest.json" ]; then finished "$out"; exit 0; fi

say "building $out"
mkdir -p "$builds"
work=$(mktemp -d "$builds/.build-XXXXXX")
trap 'rm -rf "$work"' EXIT
debs=$work/debs root=$work/root parts=$work/parts
mkdir -p "$debs" "$root"/{bin,dev,etc,proc,run,sys,tmp,mnt,lib/firmware} "$parts"
"$debian13" unpack "$arch" "$debs" "${packages[@]}"
unpack_kernel "$arch" "$debs"

# --- modules: the listed ones, the NIC drivers and all they depend on ---
# kmod looks below DIR/lib/modules.
[ -e "$debs/lib" ] || ln -s usr/lib "$debs/lib"
depmod -b "$debs" "$release"
wanted=$work/wanted
missing=()
while read -r name; do
    may_lack=${name##*[!?]}
    name=${name%\?}
    if ! modprobe -d "$debs" -S "$release" --show-depends "$name" >>"$wanted" 2>/dev/null; then
        [ -n "$may_lack" ] || die "this kernel ($release) has no module \`$name\`" \
            "correct images/netboot/modules.*"
        missing+=("$name")
    fi
done < <(column "${module_lists[@]}")
mapfile -t nics < <(list_nic_drivers "$debs/lib/modules/$release")
# The agent loads these last, so that the NICs of the listed drivers keep their names.
printf '%s\n' "${nics[@]}" | grep -vxFf <(sed 's|.*/||; s/\.ko.*//; y/-/_/' "$wanted") >"$work/modules.late"
cp "$wanted" "$work/listed"
# Few machines need the others, so they stay compressed if the kernel can load them so. That shortens every boot.
stays_compressed() { # FILE
    ! grep -qF "$1" "$work/listed" &&
        grep -qsx CONFIG_MODULE_DECOMPRESS=y "$debs/boot/config-$release" "$debs/lib/modules/$release/config"
}
modprobe -d "$debs" -S "$release" --show-depends --all "${nics[@]}" >>"$wanted"
sed -n 's/^insmod \([^ ]*\).*/\1/p' "$wanted" | sort -u >"$work/files"
to=$root/lib/modules/$release
while read -r file; do
    target=$to/${file#"$debs/lib/modules/$release/"}
    mkdir -p "$(dirname "$target")"
    if stays_compressed "$file"; then cp "$file" "$target"; continue; fi
    case $file in
    *.xz) xz -dc "$file" >"${target%.xz}" ;;
    *.zst) zstd -qdc "$file" >"${target%.zst}" ;;
    *) cp "$file" "$target" ;;
    esac
done <"$work/files"
cp "$debs/lib/modules/$release"/modules.{order,builtin,builtin.modinfo} "$work/modules.late" "$to/"
depmod -b "$root" "$release"
# The agent reads the text forms.
rm -f "$to"/modules.*.bin "$to"/modules.{symbols,devname,builtin.modinfo,order,weakdep}

copy_firmware "$to" "$debs/usr/lib/firmware" "$root/lib/firmware"
# `ice` asks for its package by this name at run time only.
ddp=$debs/usr/lib/firmware/intel/ice/ddp/ice.pkg
if [ -e "$ddp" ]; then install -D -m 644 "$(readlink -f "$ddp")" "$root/lib/firmware/intel/ice/ddp/ice.pkg"; fi

# --- mke2fs and e2fsck, with the libraries they name ---
copy_with_libraries() { # FILE TARGET
    install -D -m 755 "$1" "$2"
    local library found
    while read -r library; do
        found=$(find "$debs/usr/lib" -name "$library" \( -type f -o -type l \) | head -n 1)
        [ -n "$found" ] || die "no package here has \`$library\`, wanted by \`$1\`"
        target=$root/lib/${found#"$debs/usr/lib/"}
        [ -e "$target" ] || copy_with_libraries "$(readlink -f "$found")" "$target"
    done < <(readelf -d "$1" | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p')
}
for program in mke2fs e2fsck; do copy_with_libraries "$debs/usr/sbin/$program" "$root/bin/$program"; done
interpreter=$(readelf -l "$root/bin/mke2fs" | sed -n 's/.*interpreter: \(.*\)\]/\1/p')
loader=$(find "$root/lib" -name "$(basename "$interpreter")" | head -n 1)
[ -n "$loader" ] || die "no dynamic loader $interpreter came with mke2fs's libraries"
if [ "$loader" != "$root$interpreter" ]; then
    mkdir -p "$(dirname "$root$interpreter")"
    ln -s "${loader#"$root"}" "$root$interpreter"
fi
cp "$debs/etc/mke2fs.conf" "$root/etc/mke2fs.conf"

# --- CPU microcode: an archive of its own, because the kernel looks for it before it can unpack anything ---
if [ -e "$microcode" ]; then
    early=$work/early
    mkdir -p "$early/kernel/x86/microcode"
    while read -r pattern; do
        # shellcheck disable=SC2206 # a pattern
        found=("$debs"/usr/lib/firmware/$pattern)
        [ -e "${found[0]}" ] || die "no microcode \`$pattern\` in Debian's packages" "correct images/netboot/microcode.$arch"
        sha256sum "${found[@]}"
    done < <(column "$microcode") | sort -u -k 1,1 | sort -k 2 >"$work/microcode"
    # Intel gives the same file under the names of several processors: once is enough.
    for maker in intel-ucode:GenuineIntel amd-ucode:AuthenticAMD; do
        sed -n "s|^[^ ]* *\(.*/${maker%:*}/.*\)|\1|p" "$work/microcode" |
            xargs -d '\n' cat >"$early/kernel/x86/microcode/${maker#*:}.bin"
    done
    # Intel wants its data on a multiple of 16 bytes. With an empty file before the folders, it is there.
    : >"$early/align"
    find "$early" -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
    (cd "$early" && printf '%s\n' align kernel kernel/x86 kernel/x86/microcode kernel/x86/microcode/{GenuineIntel,AuthenticAMD}.bin |
        cpio --quiet -o -H newc --reproducible --owner 0:0) >"$parts/microcode.cpio"
    data=$early/kernel/x86/microcode/GenuineIntel.bin
    cmp -s -i 640:0 -n "$(stat -c %s "$data")" "$parts/microcode.cpio" "$data" || die "Intel's microcode is not at byte 640"
    say "microcode: $(wc -l <"$work/microcode") files, $(($(stat -c %s "$parts/microcode.cpio") / 1024)) KiB"
fi

# The kernel opens /dev/console for PID 1 before anything is mounted.
mknod -m 600 "$root/dev/console" c 5 1
# If it has no console, Rust's runtime opens /dev/null instead, and aborts without one.
mknod -m 666 "$root/dev/null" c 1 3

# --- one archive, the same bytes each time ---
find "$root" -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
(cd "$root" && find . -print0 | sort -z | cpio --quiet --null -o -H newc --reproducible --owner 0:0) >"$work/initrd"
zstd -q -19 --single-thread -c "$work/initrd" >"$parts/initrd.base.zst"
linux=$debs/boot/vmlinuz-$release
[ -e "$linux" ] || linux=$debs/usr/lib/modules/$release/vmlinuz
if [ -n "$pack" ]; then
    "$here/pack-kernel.sh" "$linux" "$parts/linux"
else
    # Ubuntu's file is readable only by root.
    install -m 644 "$linux" "$parts/linux"
fi
cmp -s -n 2 "$parts/linux" <<<MZ || die "kernel $release is not an EFI program" "use a kernel with CONFIG_EFI_ZBOOT"
cp "$debs/usr/lib/systemd/boot/efi/linux$efi.efi.stub" "$parts/stub.efi"
cp "$debs/usr/lib/systemd/boot/efi/systemd-boot$efi.efi" "$parts/systemd-boot.efi"
echo "$release" >"$parts/release"
python3 "$repo/scripts/manifest.py" "$parts" arch="$arch" kernel_release="$release" kernel="${MUSTER_IMAGE_KERNEL:-stable}" \
    modules="$(wc -l <"$work/files")" missing="${missing[*]}" packages="$versions" ${spark:+"spark=$spark_branch"} >"$work/manifest.json"
mv "$work/manifest.json" "$parts/manifest.json"
publish "$parts" "$out"
say "$arch $release: $(wc -l <"$work/files") modules, initramfs $(($(stat -c %s "$work/initrd") / 1024)) KiB," \
    "compressed $(($(stat -c %s "$out/initrd.base.zst") / 1024)) KiB; not in this kernel: ${missing[*]:-none}"
finished "$out"
forget_old "$builds/$arch-"
