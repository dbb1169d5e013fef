#!/usr/bin/env bash
# Runs checks in tiers. It leaves out what this host cannot run, and names that at the end. With CI=true, that is a failure.
#
#   test.sh quick cluster                                   `make test`
#   test.sh fmt lint deny bare ops slow firmware demo       the rest of `make test-all`
#   test.sh fmt lint lib                                    `make check`
#   test.sh unit                                            all Rust tests: quick, cluster and slow
#   test.sh                                                 the first two lines
#
# Some tiers start early, beside others. Their output still appears in the given order.
# target/cpu-times.tsv gets the CPU time of each slow test, and of each other test program or job.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

declare -A titles=(
    [quick]="unit tests, the command line, and the boot servers on real sockets"
    [cluster]="four container machines install themselves and run pods on real Kubernetes"
    [fmt]="the formatting"
    [lint]="clippy, shellcheck, ruff and mypy; warnings are errors"
    [lib]="unit tests that need only Rust"
    [deny]="licences, sources, banned crates (advisories are checked nightly)"
    [bare]="protocol builds for a target without an operating system"
    [ops]="alerts, sandbox images, Ansible roles and these scripts, with the real tools"
    [slow]="simulations, the browser, and scenarios with whole clusters"
    [firmware]="a machine with real firmware in QEMU joins a cluster of containers, through power cuts"
    [demo]="seven container machines, through muster up to running pods; a server loses its disk"
)
# What a whole tier needs. Rust tests state their own needs.
declare -A tier_needs=([deny]=apt [bare]=apt [ops]=machines [firmware]=firmware [demo]=machines)
# Why this host does not meet a need.
declare -A unmet=()
# A host without container machines does not meet these either.
machine_needs=(kubernetes etcd kubectl containerd firmware)
results=target/test-results
export MUSTER_CPU_TIMES=$repo/target/cpu-times.tsv
timed=scripts/cpu-time.sh
tiers=()

main() {
    local name
    [ $# -gt 0 ] || set -- quick cluster fmt lint deny bare ops slow firmware demo
    for name in "$@"; do
        if [ "$name" = unit ]; then tiers+=(quick cluster slow) && continue; fi
        [[ -v titles[$name] ]] || die "unknown tier \`$name\`" "the first lines of $0 list them"
        tiers+=("$name")
    done
    check_host
    mkdir -p target
    : >$results
    : >"$MUSTER_CPU_TIMES"
    export PATH=$build_cache/test-tools/bin:$PATH MUSTER_LAB_ARCHITECTURES=x86_64
    prepare
    for name in "${tiers[@]}"; do
        # Much of this build uses only one processor, so it starts early. The first two tiers keep the host busy enough.
        if runs firmware && [[ $name != quick && $name != cluster ]]; then start_once lab-parts build_lab_parts 8>&2; fi
        [[ ! -v tier_needs[$name] ]] || prepared
        if ! runs "$name"; then
            leave_out "$name" "${unmet[${tier_needs[$name]}]}"
            continue
        fi
        printf '\n=== %s: %s\n' "$name" "${titles[$name]}" >&2
        "tier_$name"
        say "tier $name is done ($SECONDS s elapsed)"
    done
    summarise
}

meets() { [ -z "${unmet[$1]:-}" ]; }
runs() { [[ " ${tiers[*]} " = *" $1 "* ]] && meets "${tier_needs[$1]:-nothing}"; }
leave_out() { echo "left-out 1 whole tier, $1: $2" >>$results; }

check_host() {
    local need
    scripts/host.sh require rust
    for need in root apt namespaces loop machines; do unmet[$need]=$(scripts/host.sh check $need); done
    for need in "${machine_needs[@]}"; do unmet[$need]=${unmet[machines]}; done
    [ "$(uname -m)" = x86_64 ] || unmet[firmware]="its containers share x86-64 images with QEMU, and this host is $(uname -m)"
    if ! meets machines && { runs quick || runs cluster || runs slow; }; then say "some tests will be left out: ${unmet[machines]}"; fi
}

# Installs packages, and starts the builds that can run beside the compiler.
prepare() {
    local first=(compile) later=() versions=()
    meets apt || return 0
    if runs lint; then first+=(lint); fi
    if runs quick || runs slow; then
        later+=(test)
        if meets namespaces; then later+=(test-network); fi
    fi
    if runs deny; then later+=(test-tools); fi
    if runs bare; then later+=(aarch64-unknown-none); fi
    if runs ops; then later+=(images ops); fi
    if runs slow; then later+=(test-tools build test-slow) versions=(1.33.4 1.34.3); fi
    if runs firmware; then later+=(build images lab x86_64-unknown-linux-musl); fi
    if meets machines && { runs cluster || runs slow; }; then later+=(images machines); fi
    logged target/setup.log scripts/setup.sh "${first[@]}"
    # Its messages go to the screen, because they name what is installed.
    MUSTER_SCREEN=8 MUSTER_SINCE=$(date +%s) beside prepare prepare_beside 8>&2
}
prepare_beside() {
    $timed build packages scripts/setup.sh compile "${later[@]}"
    meets machines || return 0
    if runs quick || runs cluster || runs slow; then scripts/kubectl.sh >/dev/null; fi
    if runs cluster || runs slow; then $timed build images scripts/machine-parts.sh "${versions[@]}"; fi
}
build_lab_parts() { MUSTER_SCREEN=8 MUSTER_SINCE=$(date +%s) $timed build lab scripts/parts.sh; }

declare -A started_jobs=()
start_once() { # JOB COMMAND...
    [[ -v started_jobs[$1] ]] || beside "$@"
    started_jobs[$1]=yes
}

# Waits for the job `prepare`. If it has failed, the tests that do not need its results still run.
prepared() {
    local need what="an image or a package could not be prepared"
    if [[ ! -v background[prepare] ]] || job_succeeds prepare; then return; fi
    say "some tests will be left out, because $what"
    for need in machines "${machine_needs[@]}"; do unmet[$need]="$what (log: target/prepare.log)"; done
}

compiled=
compile_tests() {
    [ -z "$compiled" ] || return 0
    logged target/compile.log $timed build tests scripts/compile.sh tests
    prepared
    if meets kubectl; then PATH=$(dirname "$(scripts/kubectl.sh)"):$PATH; fi
    # Tests have time limits. Their writes would wait for everything that the build has written.
    sync
    compiled=yes
}

use_machines() {
    meets machines || return 0
    use_machine_parts
    [ -n "$MUSTER_KUBERNETES" ] || unmet[kubernetes]=$(sed -n 's/^pods: continuing without pods: //p' target/prepare.log)
}

run_rust_tests() { # TIER [COMMAND THAT STARTS THEM...]
    local need options=()
    for need in "${!unmet[@]}"; do meets "$need" || options+=(--unmet "$need" "${unmet[$need]}"); done
    if command -v python3 >/dev/null; then
        "${@:2}" scripts/run_tests.py "$1" --binaries target/tests.json --results $results "${options[@]}"
    elif [ "$1" = quick ]; then
        cargo test --workspace --locked --quiet | tee target/quick.log
        awk '/^test result/ { passed += $4; ignored += $8 }
            END { print "passed", passed; print "left-out", ignored, "tests with prerequisites: python3 is not installed" }' \
            target/quick.log >>$results
    else
        leave_out "$1" "python3 is not installed"
    fi
}

tier_quick() {
    compile_tests
    # A cluster leaves half of the processor time unused. It has priority, because it has time limits.
    if runs cluster; then start_once cluster run_cluster; fi
    run_rust_tests quick nice -n 5
}

run_cluster() {
    use_machines
    run_rust_tests cluster
}

tier_cluster() {
    compile_tests
    start_once cluster run_cluster
    joined cluster
}

tier_fmt() { $timed fmt rustfmt "${builder[@]}" cargo fmt --all --check; }

tier_lint() {
    logged target/lint.log $timed lint scripts scripts/lint.sh
    logged target/clippy.log $timed lint clippy "${builder[@]}" cargo clippy --workspace --all-targets --locked -- -D warnings
}

tier_lib() {
    $timed build lib "${builder[@]}" cargo test --workspace --lib --locked --no-run
    $timed lib all "${builder[@]}" cargo test --workspace --lib --locked --quiet
}

tier_deny() {
    $timed deny all "${builder[@]}" cargo deny --locked --log-level error check bans licenses sources
}

tier_bare() {
    logged target/bare.log $timed bare protocol scripts/bare.sh
}

tier_ops() {
    beside ops tests/ops/run.sh
    joined ops
}

tier_slow() {
    compile_tests
    if ! command -v cargo-nextest >/dev/null; then leave_out slow "cargo-nextest is not installed" && return; fi
    use_machines
    if meets machines; then
        MUSTER_CONTAINERD=$(real_containerd)
        export MUSTER_CONTAINERD
    fi
    # It has no time limits, so it takes the processor time that this tier and the later ones leave.
    run_rust_tests simulation beside_with_niceness 19 simulation
    local agent=()
    if runs firmware; then
        # The fault tests mostly wait for one emulated processor. Their cluster adds to those of .config/nextest.toml.
        start_firmware
        agent=("$static_agent")
    fi
    run_rust_tests slow env "${agent[@]}"
}

# Containers share the boot image's agent. It is closer to a released one than cargo's, and needs less processor time.
static_agent=MUSTER_TEST_AGENT=$repo/target/programs/muster-agent-x86_64
start_firmware() {
    [[ ! -v background[lab-parts] ]] || awaited lab-parts
    beside_with_niceness 0 firmware env "$static_agent" $timed firmware faults "$lab" faults
}

tier_firmware() {
    [[ -v background[firmware] ]] || start_firmware
    joined firmware
}

tier_demo() { $timed demo all scripts/demo.sh; }

print_cpu_times() {
    printf '\n%7s %7s  %s\n' "CPU s" "wall s" "the most expensive; ${MUSTER_CPU_TIMES#"$repo/"} has all"
    sort -rn "$MUSTER_CPU_TIMES" | awk -F '\t' 'NR <= 15 { printf "%7.0f %7d  %s: %s\n", $1, $2, $3, $4 }'
    printf '\n%7s  %s\n' "CPU s" tier
    awk -F '\t' '{ sum[$3] += $1; sum["total"] += $1 } END { for (tier in sum) printf "%7.0f  %s\n", sum[tier], tier }' \
        "$MUSTER_CPU_TIMES" | sort -n
}

summarise() {
    prepared
    if [[ -v background[simulation] ]]; then
        printf '\n=== the simulation, which has run beside the other slow tests\n' >&2
        joined simulation
    fi
    print_cpu_times
    echo
    awk '{ count[$1] += $2 }
        END { if (count["passed"]) printf "tests: %d passed, 0 failed, %d skipped\n", count["passed"], count["left-out"] }' $results
    if ! grep -q '^left-out' $results; then
        echo "All passed in $SECONDS s: ${tiers[*]}"
        return
    fi
    echo "Left out on this host:"
    sed -n 's/^left-out /  /p' $results
    [ "${CI:-}" != true ] || die "with CI=true, a test that is left out is a failure"
}

main "$@"
