# The parts of `make soak`, in their order. Sourced by soak.sh, never run. Each part prepares what it needs, so that it can
# run alone.
# shellcheck shell=bash

# The system tests and the lab run their long variants.
export MUSTER_SOAK=1

# nextest continues after a failure, and fails if the filter selects nothing.
run_rust_tests() { # FILTERSET
    scripts/machine-parts.sh 1.33.4 1.34.3
    use_machine_parts
    real_containerd >/dev/null
    scripts/compile.sh tests
    PATH=${build_cache:?}/test-tools/bin:$(dirname "$(scripts/kubectl.sh)"):$PATH \
        cargo nextest run --workspace --locked --profile soak --run-ignored all --no-capture --filterset "$1"
}

run_scenarios() { run_rust_tests "package(system-tests) & test(/^($1)/)"; } # REGEX for the beginnings of their names

cut_installs() {
    MUSTER_CUTS=${MUSTER_CUTS:-50000} as_builder cargo test --locked --config 'profile.dev.package.muster-agent.opt-level=2' \
        --package muster-agent --test all -- --include-ignored install::powercut
}

fuzz_parsers() {
    scripts/setup.sh fuzz
    tests/fuzz/run.sh
}

upgrade_old_releases() {
    for commit in 1d96fe6c d9ec3ee4 de19932f 5f63e8dc; do images/lab/old-release.sh "$commit" >/dev/null; done
    run_scenarios 'kubernetes::old_release|operators|sick_disk'
}

repeat_demo() { for _ in {1..10}; do scripts/demo.sh; done; }

build_foreign_sandbox() {
    if [ "$(uname -m)" = aarch64 ]; then tests/ops/sandbox/build.sh x86_64; else tests/ops/sandbox/build.sh aarch64; fi
}

with_packages() { # COMMAND...
    make package IMAGES=x86_64
    "$@"
}

part simulation scripts/simulate.sh
part install-cuts cut_installs
part fuzz fuzz_parsers
part rig run_rust_tests 'package(rig) | package(muster-lab) | package(k3s-standin)'

part replace run_scenarios 'cluster::(shared::three_servers|replace|at_once|one_by_one)'
part failover run_scenarios 'cluster::(vip|power)|failover::stability::switching'
part os-update run_scenarios 'os_update|gpu_update'
part recovery run_scenarios 'disaster_recovery|teardown'
part network run_scenarios 'network_files|new_router'
part lifecycle run_scenarios lifecycle
part up run_scenarios 'up::(defaults|slow_operator|later_runs|own_cni|scripted|rtx_host|sparks|gpu_drivers)'
part kubernetes run_rust_tests 'package(system-tests) & test(/^kubernetes::/) - test(old_release::)'
part old-releases upgrade_old_releases
part demos repeat_demo

# With the etcd and containerd that k3s ships.
part k3s-members env MUSTER_ROWS=grow scripts/k3s-versions.sh cluster::{joins,copies,recover,vip} following_the_hints_grows
part k3s-replace env MUSTER_ROWS=replace scripts/k3s-versions.sh three_servers_are_replaced
part k3s-database env MUSTER_ROWS=database scripts/k3s-versions.sh one_server_pulls
part k3s-kata scripts/k3s-versions.sh kata_shim
part k3s-random scripts/k3s-versions.sh cluster::random

# In QEMU. tests/lab/README.md describes the fault tests.
part faults scripts/faults.sh
for fault_test in new-system custom-image nvidia spark fatal-sysctl node-network late-switch first-release usb-stick \
    factory-pc new-drivers \
    shared-host ordinary-pc odd-hardware bystander real-pod sick-node hung-nic own-system; do
    part "$fault_test" scripts/faults.sh --only "$fault_test" --folder "target/$fault_test"
done
part pulled-cable scripts/pulled-cable.sh
part cgroup2 tests/system/cgroup2.sh
part lab scripts/lab.sh --all --reinstall rtx-host --swap-disk mini-pc-3

part foreign-sandbox build_foreign_sandbox
part lintian with_packages scripts/lintian.sh target/packages
part first-steps with_packages scripts/first-steps.sh
part provisioner-hosts with_packages run_scenarios hosts
part mutants tests/k3s-model/mutants.sh
