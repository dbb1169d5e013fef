#!/usr/bin/env bash
# Unpacks Debian 13's ROMs for QEMU's Intel and Realtek NICs. Like those of real NICs, they give the firmware a driver, and
# its own PXE client boots. Debian 12's boot with iPXE instead. Prints the folder.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

folder=$cache/nic-roms
lock nic-roms
if [ -d "$folder" ]; then finished "$folder"; exit 0; fi

"$repo/scripts/debian13.sh" update
work=$(mktemp -d "$cache/.nic-roms-XXXXXX")
trap 'rm -rf "$work"' EXIT
"$repo/scripts/debian13.sh" unpack "$(uname -m)" "$work/package" ipxe-qemu
mkdir "$work/roms"
cp "$work"/package/usr/share/qemu/efi-{e1000e,rtl8139}.rom "$work/roms"
publish "$work/roms" "$folder"
finished "$folder"
