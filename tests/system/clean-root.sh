#!/bin/bash
# Runs a script in a clean Debian system, which has a copy of each FOLDER in its `/`. Nothing is written to SYSTEM: it is the
# lower directory of an overlay, which ends with the mount namespace.
#
#   clean-root.sh SYSTEM SCRIPT FOLDER...
set -eu

if [ "$1" != --inside ]; then
    top=$(mktemp -d)
    trap 'rmdir "$top"' EXIT
    unshare --mount --propagation private --pid --fork --kill-child "$0" --inside "$top" "$@"
    exit
fi
top=$2 root=$2/root system=$3 script=$4
shift 4
mount -t tmpfs tmpfs "$top"
mkdir "$top"/{new,work,root}
mount -t overlay overlay -o "lowerdir=$system,upperdir=$top/new,workdir=$top/work" "$root"
mount -t proc proc "$root/proc"
mount -t sysfs -o ro sysfs "$root/sys"
for folder in "$@"; do cp -r "$folder" "$root/${folder##*/}"; done
cp "$script" "$root/script"
exec chroot "$root" /usr/bin/env -i HOME=/root PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin /bin/bash /script
