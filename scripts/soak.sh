#!/usr/bin/env bash
# `make soak`: runs the tests that take hours. Among them are many simulation runs of the cluster, many random power
# cuts of the installer, the fuzz targets, all fault tests in QEMU, the sandbox image of the other architecture, lintian,
# and the README's first steps. docs/testing.md describes them.
#
#   MUSTER_RUNS (default 5,000) and MUSTER_CUTS (default 50,000) set the numbers.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

scripts/host.sh require rust machines
scripts/setup.sh
scripts/setup.sh fuzz
# The system tests and the lab run their long variants.
export MUSTER_SOAK=1
export MUSTER_CUTS=${MUSTER_CUTS:-50000}
say "the simulation, with new seeds"
scripts/simulate.sh
say "$MUSTER_CUTS installs with random power cuts"
cargo test --locked --config 'profile.dev.package.muster-agent.opt-level=2' --package muster-agent --test all -- --include-ignored install::powercut
say "fuzzing our own parsers, two minutes each"
tests/fuzz/run.sh
say "the system tests that have a long variant: replacements, OS updates, the API's address, power cuts, disaster recovery, verify"
scripts/machine-parts.sh 1.33.4 1.34.3
use_machine_parts
real_containerd >/dev/null
for commit in 1d96fe6c d9ec3ee4 de19932f; do images/lab/old-release.sh "$commit" >/dev/null; done
scripts/compile.sh tests
cargo test --locked --package system-tests --test all -- --include-ignored --nocapture --test-threads 1 \
    three_servers_are_replaced a_reinstall_is_accepted_at_the_first_try switching_the_timers operators:: teardown:: \
    os_update:: cluster::at_once cluster::one_by_one cluster::vip cluster::power disaster_recovery:: kubernetes:: following_the_hints \
    up::defaults up::slow_operator up::later_runs up::own_cni up::scripted up::rtx_host up::sparks gpu_update:: up::gpu_drivers network_files:: new_router::
say "with the etcd and containerd that k3s ships: changes of etcd's members, a Kata pod, and a random run with a new seed"
MUSTER_ROWS=grow scripts/k3s-versions.sh cluster::joins cluster::copies cluster::recover cluster::vip \
    following_the_hints_grows kata_shim cluster::random
MUSTER_ROWS=replace scripts/k3s-versions.sh three_servers_are_replaced
MUSTER_ROWS=database scripts/k3s-versions.sh one_server_pulls
say "ten demos in a row"
for run in {1..10}; do logged "$repo/target/demo-$run.log" scripts/demo.sh; done
say "all fault tests of the lab, and a cluster with a pulled cable that must fail"
scripts/faults.sh
scripts/pulled-cable.sh
say "OS updates with power cuts and with images that do not boot"
scripts/faults.sh --only new-system --folder target/new-system
say "a server gets a kernel argument, a package and the backports kernel, and rolls back a fatal argument"
scripts/faults.sh --only custom-image --folder target/custom-image
say "an image with NVIDIA's driver, from a stand-in for its repository, on a machine without a GPU"
scripts/faults.sh --only nvidia --folder target/nvidia
say "a DGX Spark is installed, updated and reinstalled, with a stand-in for Ubuntu's repository that has Debian's kernel"
scripts/faults.sh --only spark --folder target/spark
say "a sysctl kills one machine, which returns without it"
scripts/faults.sh --only fatal-sysctl --folder target/fatal-sysctl
say "a machine gets jumbo frames, a VLAN and a USB data disk, and undoes files that cut it off"
scripts/faults.sh --only node-network --folder target/node-network
say "a server with two ports loses power, and its switch returns five minutes late"
scripts/faults.sh --only late-switch --folder target/late-switch
say "upgrading a cluster that commit e636d78 installed"
scripts/faults.sh --only first-release --folder target/first-release
say "installing a machine from a USB stick"
scripts/faults.sh --only usb-stick --folder target/usb-stick
say "a provisioner with two ports and a web server"
scripts/faults.sh --only shared-host --folder target/shared-host
say "a PC without a serial port, and machines with unusual hardware"
scripts/faults.sh --only ordinary-pc --folder target/ordinary-pc
scripts/faults.sh --only odd-hardware --folder target/odd-hardware
say "PCs of other people netboot in a discovery window"
scripts/faults.sh --only bystander --folder target/bystander
say "a PC in QEMU runs a pod, and so does a container machine on a host with only cgroup v2"
scripts/faults.sh --only real-pod --folder target/real-pod
tests/system/cgroup2.sh
say "all seven machines in QEMU; two of them are reinstalled"
scripts/lab.sh --all --reinstall rtx-host --swap-disk mini-pc-3
say "adopting an arm64 machine"
scripts/faults.sh --only own-system --folder target/own-system
other=aarch64
if [ "$(uname -m)" = aarch64 ]; then other=x86_64; fi
say "the sandbox image for $other"
tests/ops/sandbox/build.sh "$other" >/dev/null
say "lintian, the README's first steps, an arm64 provisioner and one in a container, with the packages"
make package IMAGES=x86_64
scripts/lintian.sh target/packages
scripts/first-steps.sh
cargo test --locked --package system-tests --test all -- --include-ignored --nocapture --test-threads 1 hosts::
say "the simulation must detect each fault that is put into the product"
tests/k3s-model/mutants.sh
