#!/bin/sh
# The first lines of a stand-in for the released k3s. A tar archive follows them.
data=/var/lib/rancher/k3s/data/stand-in
if [ ! -e "$data" ]; then
    mkdir -p "${data%/*}"
    new=$(mktemp -d "$data.XXXXXX")
    tail -n +11 "$0" | tar -x -C "$new" && sync -f "$new"
    mv -T "$new" "$data" 2>/dev/null || rm -rf "$new"
fi
exec "$data/k3s" "$@"
