#!/usr/bin/env bash
# Prints a directory with the files by which Debian 13's QEMU packages register their emulators, without the emulators.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../../scripts/lib.sh"

directory=$cache/ops/qemu-rules
lock qemu-rules
if [ ! -d "$directory" ]; then
    "$repo/scripts/debian13.sh" update
    rm -rf "$directory.partial"
    "$repo/scripts/debian13.sh" unpack "$(uname -m)" "$directory.partial" qemu-user qemu-user-binfmt qemu-user-static
    rm -r "$directory.partial/usr/bin"
    publish "$directory.partial" "$directory"
fi
echo "$directory"
