#!/usr/bin/env bash
# Runs one container machine with a pod on a host that has only cgroup v2, as most hosts do. That host is Debian 13 with its
# own kernel and systemd, in QEMU. `make soak` runs this.
#
#   cgroup2.sh           builds the guest's disk in target/cgroup2, and boots it
#   cgroup2.sh --guest   what the guest runs
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

if [ "${1:-}" = --guest ]; then
    [ -e /etc/muster-cgroup2-guest ] || die "--guest is only for the virtual machine"
    trap 'tail -n 30 /srv/machine/k3s.log' ERR
    say "control groups: $(stat -f -c %T /sys/fs/cgroup) with $(cat /sys/fs/cgroup/cgroup.subtree_control)"
    sysctls() { sysctl vm.overcommit_memory vm.panic_on_oom kernel.panic kernel.panic_on_oops kernel.keys net.netfilter 2>/dev/null | grep -v _count; }
    NSPAWN_KUBERNETES=$(CI=true MUSTER_CACHE=/srv/cache "$repo/scripts/pods.sh")
    export NSPAWN_KUBERNETES
    before=$(sysctls)
    ip netns add machine
    ip -n machine link set lo up
    ip link add lan type veth peer name eth0 netns machine
    ip address add 10.77.0.1/24 dev lan
    ip link set lan up
    ip netns exec machine "$repo/tests/system/nspawn.sh" / /srv/machine --machine=machine </dev/null >/dev/null &
    until [ -s /srv/machine/pod-address ]; do
        kill -0 $!
        sleep 5
    done
    ip route add 10.42.0.0/16 via 10.77.0.14
    answer=$(python3 -c 'import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1]).read().decode())' "http://$(</srv/machine/pod-address):8080/")
    [ "$before" = "$(sysctls)" ] || die "the machine has changed the host's sysctls"
    say "the pod answers: $answer"
    exit 0
fi

cd "$repo"
[ "$(uname -m)" = x86_64 ] || die "this test needs an x86-64 host"
scripts/setup.sh compile images lab
[ -n "${MUSTER_BUILT:-}" ] || cargo build --quiet --locked --workspace --bins
work=$repo/target/cgroup2 system=$(tests/system/machine.sh) kubernetes=$(scripts/kubernetes.sh)
host=$work/host machine=$work/host/srv/machine
rm -rf "$work"
mkdir -p "$work"
trap 'rm -rf "$host" "$work/disk"' EXIT

# Runs a command once at boot, with its output on the console or in a file.
unit() { # ROOT NAME LINE...
    printf '%s\n' "${@:3}" >"$1/etc/systemd/system/$2.service"
    ln -s "../$2.service" "$1/etc/systemd/system/multi-user.target.wants/"
}
for root in "$host" "$machine"; do
    cp -a "$system" "$root"
    rm "$root/etc/systemd/system/sysinit.target.wants/nftables.service"
    for name in docker.service docker.socket containerd.service ssh.service; do ln -sfn /dev/null "$root/etc/systemd/system/$name"; done
done

# The machine: the stand-in as the only server, and a pod.
install -D "${CARGO_TARGET_DIR:-target}/debug/k3s-standin" "$machine/opt/k3s/k3s"
install "$(real_etcd)" "$machine/opt/k3s/etcd"
echo v1.34.3+k3s1 >"$machine/opt/k3s/standin-version"
unit "$machine" k3s '[Service]' Type=notify Delegate=yes KillMode=process TimeoutStartSec=0 Restart=always RestartSec=5 \
    StandardOutput=append:/k3s.log \
    'ExecStart=/opt/k3s/k3s server --cluster-init --kube-controller-manager-arg=leader-elect=false --kube-scheduler-arg=leader-elect=false'
cat >"$machine/pod.sh" <<'END'
until /opt/k3s/k3s kubectl run web --image=muster.test/busybox:1 -- sh -c 'echo hello >/tmp/index.html; httpd -f -p 8080 -h /tmp'; do sleep 10; done
until /opt/k3s/k3s kubectl exec web -- wget -qO- http://127.0.0.1:8080/; do sleep 10; done
/opt/k3s/k3s kubectl get pod web -o 'jsonpath={.status.podIP}' >/pod-address
END
unit "$machine" pod '[Unit]' After=k3s.service '[Service]' StandardOutput=append:/k3s.log 'ExecStart=sh /pod.sh'

# Its host: this checkout's scripts, and the cache as kubernetes.sh has left it.
kernel=$(scripts/debian13.sh kernel x86_64)
scripts/debian13.sh unpack x86_64 "$host" "linux-image-$kernel" kmod libkmod2 busybox-static python3-minimal python3.13-minimal \
    libpython3.13-{minimal,stdlib} libexpat1
depmod -b "$host" "$kernel"
mkdir -p "$host/srv/muster" "$host/srv/cache/kubernetes"
cp -a --parents scripts tests/system/{nspawn,cgroup2}.sh images/lab/pod_images.py "$host/srv/muster"
mkdir "$host/srv/cache/kubernetes/${kubernetes##*/}"
cp -a "$kubernetes"/{bin,cni,images,v1.34.3} "$host/srv/cache/kubernetes/${kubernetes##*/}"
touch "$host/etc/muster-cgroup2-guest"
unit "$host" check '[Unit]' SuccessAction=poweroff-force FailureAction=poweroff-force '[Service]' Type=oneshot Environment=HOME=/root \
    StandardOutput=tty TTYPath=/dev/ttyS0 'ExecStart=/srv/muster/tests/system/cgroup2.sh --guest'

mkdir -p "$work/initrd"/{dev,root}
cp "$host/usr/bin/busybox" "$work/initrd/"
{
    echo '#!/busybox sh'
    modprobe -d "$host" -S "$kernel" --show-depends -a virtio_pci virtio_blk crc32c_generic ext4 | awk '$1 == "insmod" && !seen[$2]++ { print $2 }' |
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
timeout 2400 qemu-system-x86_64 -accel tcg -cpu qemu64,+popcnt,+rdrand -smp 2 -m 5G -nodefaults -display none -no-reboot -nic none \
    -serial "file:$work/console" -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" \
    -kernel "$host/boot/vmlinuz-$kernel" -initrd "$work/initrd.cpio" -append 'console=ttyS0 quiet panic=1 no_timer_check systemd.mask=serial-getty@ttyS0.service'
grep -a 'cgroup2: ' "$work/console"
grep -aq 'the pod answers: hello' "$work/console" || die "no pod answered" "see target/cgroup2/console"
