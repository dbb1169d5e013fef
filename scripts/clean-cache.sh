#!/usr/bin/env bash
# `make clean-cache`: deletes the images, downloads and compiled crates that all checkouts share. Under sudo, it deletes both
# root's and the user's.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"

for directory in "$cache" "$build_cache"; do
    [ -d "$directory" ] || continue
    [[ $directory = */.cache/muster ]] || grep -qsx "# Muster's cache" "$directory/CACHEDIR.TAG" ||
        die "Muster did not create $directory, so it may hold other files" "check MUSTER_CACHE, or delete the directory yourself"
    say "deleting $directory ($(du -shx "$directory" | cut -f1))"
    rm -rf --one-file-system "$directory"
done
[ "$EUID" = 0 ] || say "commands that ran with sudo also use root's cache; \`sudo make clean-cache\` deletes it"
