#!/usr/bin/env bash
# Runs one container machine with a pod on a host that has only cgroup v2, as most hosts do. That host is Debian 13 with its
# own kernel and systemd, in QEMU. The machine is a worker. Its server is a container outside QEMU, because an emulated API
# server is too slow. `make soak` runs this.
#
#   cgroup2.sh           builds the guest's disk in target/cgroup2, and boots it
#   cgroup2.sh --guest   what the guest runs
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

# Boots a container machine in a new network namespace, which is plugged into the bridge `lan` of the current one.
boot() { # NAMESPACE SYSTEM DIRECTORY
    ip netns add "$1"
    ip -n "$1" link set lo up
    ip link add machine master lan up type veth peer name eth0 netns "$1"
    ip netns exec "$1" "$repo/tests/rig/nspawn.sh" "$2" "$3" --machine=machine </dev/null >/dev/null
}

if [ "${1:-}" = --guest ]; then
    [ -e /etc/muster-cgroup2-guest ] || die "--guest is only for the virtual machine"
    say "control groups: $(stat -f -c %T /sys/fs/cgroup) with $(cat /sys/fs/cgroup/cgroup.subtree_control)"
    sysctls() { sysctl vm.overcommit_memory vm.panic_on_oom kernel.panic kernel.panic_on_oops kernel.keys net.netfilter.nf_conntrack_max; }
    NSPAWN_KUBERNETES=$(CI=true MUSTER_CACHE=/srv/cache "$repo/scripts/pods.sh")
    export NSPAWN_KUBERNETES
    before=$(sysctls)
    ip link add lan up type bridge
    ip link set eth0 master lan up
    boot worker / /srv/worker &
    until compgen -G '/srv/worker/var/log/pods/default_web_*/web/0.log' >/dev/null; do
        kill -0 $!
        sleep 5
    done
    [ "$before" = "$(sysctls)" ] || die "the machine has changed the host's sysctls"
    say "a pod has started, and the host's sysctls are unchanged"
    wait
fi

if [ "${1:-}" = --lan ]; then # SYSTEM KERNEL; in a network namespace of its own
    work=$repo/target/cgroup2 server=muster-cgroup2-$$
    # shellcheck disable=SC2317,SC2329 # the trap calls it
    end() {
        end_background
        ip netns exec "$server" "$repo/tests/rig/nspawn.sh" --clean
        ip netns delete "$server"
    }
    ip link add lan up type bridge
    ip address add 10.77.0.1/24 dev lan
    ip tuntap add guest mode tap
    ip link set guest master lan up
    beside cgroup2/server boot "$server" "$2" "$work/server"
    beside cgroup2/qemu qemu-system-x86_64 -accel tcg -cpu qemu64,+popcnt,+rdrand -m 5G -nodefaults -display none -no-reboot \
        -nic tap,ifname=guest,script=no,model=virtio-net-pci -serial "file:$work/console" \
        -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" -kernel "$3" -initrd "$work/initrd.cpio" \
        -append 'console=ttyS0 quiet panic=1 no_timer_check systemd.mask=serial-getty@ttyS0.service'
    trap end EXIT
    until answer=$(curl -fs --noproxy '*' --max-time 5 http://10.77.0.15:30080/) && grep -aq 'are unchanged' "$work/console"; do
        if ! kill -0 "${background[cgroup2/qemu]}" || [ $SECONDS -gt 1800 ]; then die "no pod answered" "see target/cgroup2/console"; fi
        sleep 5
    done
    grep -a 'cgroup2: ' "$work/console" >&2
    say "after $SECONDS s, the pod answers: $answer"
    exit 0
fi

cd "$repo"
[ "$(uname -m)" = x86_64 ] || die "this test needs an x86-64 host"
scripts/setup.sh compile images machines lab
scripts/compile.sh programs
work=$repo/target/cgroup2 system=$(tests/system/machine.sh) kubernetes=$(scripts/kubernetes.sh)
host=$work/host worker=$work/host/srv/worker server=$work/server
rm -rf "$work"
mkdir -p "$work"
trap 'rm -rf "$host" "$server" "$work/disk"' EXIT

unit() { # ROOT NAME LINE...: a service that starts at boot
    printf '%s\n' "${@:3}" >"$1/etc/systemd/system/$2.service"
    ln -s "../$2.service" "$1/etc/systemd/system/multi-user.target.wants/"
}
k3s() { # ROOT ARGUMENTS
    install -D "${CARGO_TARGET_DIR:-target}/debug/k3s-standin" "$1/opt/k3s/k3s"
    echo v1.34.3+k3s1 >"$1/opt/k3s/standin-version"
    unit "$1" k3s '[Service]' Type=notify Delegate=yes KillMode=process TimeoutStartSec=0 Restart=always RestartSec=5 \
        StandardOutput=append:/k3s.log "ExecStart=/opt/k3s/k3s $2 --token=test"
}
for root in "$host" "$worker" "$server"; do
    cp -a "$system" "$root"
    rm "$root/etc/systemd/system/sysinit.target.wants/nftables.service"
    for name in docker.service docker.socket containerd.service ssh.service; do ln -sfn /dev/null "$root/etc/systemd/system/$name"; done
done
rm "$host/etc/systemd/network/lan.network"
sed -i s/10.77.0.14/10.77.0.15/ "$worker/etc/systemd/network/lan.network"
k3s "$worker" 'agent --node-name=worker --server=https://10.77.0.14:6443'
k3s "$server" 'server --node-name=server --cluster-init'
install "$(real_etcd)" "$server/opt/k3s/etcd"
cat >"$server/pod.sh" <<'END'
until /opt/k3s/k3s kubectl run web --image=muster.test/busybox:1 --labels=app=web \
    --overrides='{"spec": {"nodeSelector": {"kubernetes.io/hostname": "worker"}}}' \
    -- sh -c 'echo hello >/tmp/index.html; httpd -f -p 8080 -h /tmp'; do sleep 5; done
/opt/k3s/k3s kubectl create service nodeport web --tcp=8080 --node-port=30080
END
unit "$server" pod '[Unit]' After=k3s.service '[Service]' 'ExecStart=sh /pod.sh'

# The worker's host: this checkout's scripts, and the cache as kubernetes.sh has left it.
kernel=$(scripts/debian13.sh kernel x86_64)
scripts/debian13.sh unpack x86_64 "$host" "linux-image-$kernel" kmod libkmod2 busybox-static
depmod -b "$host" "$kernel"
mkdir -p "$host/srv/muster" "$host/srv/cache/kubernetes"
cp -a --parents scripts tests/rig/nspawn.sh tests/system/cgroup2.sh images/lab/pod_images.py "$host/srv/muster"
mkdir "$host/srv/cache/kubernetes/${kubernetes##*/}"
cp -a "$kubernetes"/{bin,cni,images,v1.34.3} "$host/srv/cache/kubernetes/${kubernetes##*/}"
touch "$host/etc/muster-cgroup2-guest"
unit "$host" check '[Unit]' SuccessAction=poweroff-force FailureAction=poweroff-force '[Service]' Type=oneshot Environment=HOME=/root \
    StandardOutput=tty TTYPath=/dev/ttyS0 'ExecStart=/srv/muster/tests/system/cgroup2.sh --guest'

mkdir -p "$work/initrd"/{dev,root}
cp "$host/usr/bin/busybox" "$work/initrd/"
{
    echo '#!/busybox sh'
    modprobe -d "$host" -S "$kernel" --show-depends -a virtio_pci virtio_blk virtio_net crc32c_generic ext4 | awk '$1 == "insmod" && !seen[$2]++ { print $2 }' |
        while read -r module; do
            xz -dc "$module" >"$work/initrd/$(basename "$module" .xz)"
            echo "/busybox insmod /$(basename "$module" .xz)"
        done
    echo '/busybox mount -t devtmpfs dev /dev; /busybox mount -t ext4 /dev/vda /root; exec /busybox switch_root /root /sbin/init'
} >"$work/initrd/init"
chmod +x "$work/initrd/init"
(cd "$work/initrd" && find . | cpio --quiet -o -H newc) >"$work/initrd.cpio"
mke2fs -q -t ext4 -d "$host" "$work/disk" 6G

say "booting the guest (log: target/cgroup2/console)"
NSPAWN_KUBERNETES=$kubernetes unshare --net "$repo/tests/system/cgroup2.sh" --lan "$system" "$host/boot/vmlinuz-$kernel"
