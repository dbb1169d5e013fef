#!/usr/bin/env bash
# Checks a QEMU guest without a GPU that runs the image with NVIDIA's driver. The fault test `nvidia` copies it there.
set -euxo pipefail
[ -e /usr/lib/muster/image ] || { echo "this is not a node" >&2 && exit 1; }
cd "$(dirname "$0")"
count() { grep -c "$@" || true; }

# Nothing of NVIDIA's has started, and nothing has failed.
systemctl --failed >&2
[ "$(systemctl is-system-running --wait)" = running ]
for service in nvidia-cdi-refresh nvidia-persistenced; do
    [ "$(systemctl show --value --property=Result $service)" = exec-condition ]
    [[ $(systemctl show --value --property=After k3s.service) = *$service* ]]
done
[ "$(dmesg | count -i 'nvidia\|NVRM')" = 0 ]

modprobe --show-depends nvidia-uvm >&2
if modprobe nvidia; then exit 1; fi
dmesg | grep -o 'NVRM: No NVIDIA GPU found'
[ "$(dmesg | count 'Unknown symbol')" = 0 ]

# The stand-in for a GPU: null devices, and a library that reports one.
for device in nvidia0 nvidiactl nvidia-uvm; do mknod /dev/$device c 1 3; done
mkdir -p rootfs/etc
cp --parents /lib64/ld-linux-x86-64.so.2 /usr/lib/x86_64-linux-gnu/lib{c.so.6,m.so.6,dl.so.2,rt.so.1,pthread.so.0} probe rootfs
run_container() { # NVIDIA_VISIBLE_DEVICES
    rm -f config.json
    ./runc spec
    sed -i "s/\"terminal\": true/\"terminal\": false/; s|\"sh\"|\"/probe\"|; s/TERM=xterm/NVIDIA_VISIBLE_DEVICES=$1/" config.json
    # The runtime changes a container only in `create`, as containerd calls it. The pipe closes when the container ends.
    { LD_LIBRARY_PATH=$PWD/nvml PATH=$PWD:$PATH nvidia-container-runtime create "$1" && ./runc start "$1"; } | cat
}
run_container void | grep 'cannot open shared object' >&2
run_container all | grep 'loads libcuda'
