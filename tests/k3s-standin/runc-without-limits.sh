#!/bin/sh
# runc for containerd 2 in a container machine, which may have no cgroup controllers. containerd 2 has lost the setting
# `disable_cgroup`, so this renames a new container's limits to keys that runc ignores.
previous=''
for argument; do
    if [ "$previous" = --bundle ]; then
        sed -Ei 's/"(cgroupsPath|cpu|memory|hugepageLimits|unified)":/"ignored-\1":/g' "$argument/config.json"
    fi
    previous=$argument
done
exec "$0.real" "$@"
