#!/usr/bin/env bash
# Runs all checks in tiers, the fast ones first.
#
#   test.sh [fmt|lint|deny|unit|bare|ops|demo|firmware]...     all when none is named
#   test.sh fmt lint quick                                  `make check`: needs neither root nor Debian
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

all=(fmt lint deny bare unit ops demo firmware)
tiers=("$@")
[ $# -gt 0 ] || tiers=("${all[@]}")
passed=0 skipped=0
asked() { case " ${tiers[*]} " in *" $1 "*) ;; *) return 1 ;; esac; }
tier() { printf '\n=== %s: %s\n' "$1" "$2" >&2; }
skip() { skipped=$((skipped + 1)); say "SKIPPED tier $1: $2"; }

# A test that cannot run prints a line that begins with SKIP. After `setup.sh`, every test can run.
no_skips() {
    python3 - target/nextest/default/junit.xml <<'END'
import sys, xml.etree.ElementTree as xml
skipped = [
    f"  {case.get('classname')} {case.get('name')}: {line}"
    for case in xml.parse(sys.argv[1]).iter("testcase")
    for output in [*case.iter("system-out"), *case.iter("system-err")]
    for line in (output.text or "").splitlines() if line.startswith("SKIP")
]
if skipped:
    sys.exit("\n".join(["these tests were skipped, although their prerequisites should be installed:", *skipped]))
END
}

slowest() { # the 20 slowest tests of the last nextest run
    python3 - target/nextest/default/junit.xml <<'END'
import sys, xml.etree.ElementTree as xml
cases = xml.parse(sys.argv[1]).iter("testcase")
slow = sorted(((float(case.get("time")), case.get("classname"), case.get("name")) for case in cases), reverse=True)
print("\nthe 20 slowest tests, in seconds")
for seconds, binary, name in slow[:20]:
    print(f"{seconds:7.1f}  {binary} {name}")
END
}

if asked unit || asked ops || asked demo || asked firmware; then
    scripts/setup.sh
elif asked deny || asked bare || { [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; }; then
    scripts/setup.sh build
else
    command -v cargo >/dev/null || die "Rust is not installed" "install it from https://rustup.rs; rustup then uses the version in rust-toolchain.toml"
fi
borrow_crates
export PATH=$cache/tools/bin:$PATH
# `make soak` starts arm64 machines, too. Their parts take longer to build than all others.
export MUSTER_LAB_ARCHITECTURES=x86_64

# No processor is to be idle. So what needs nothing else begins now, and the machine in QEMU runs beside the unit tests, most
# of which wait. A job that fails is shown when its tier comes.
systems() { images/node/build.sh "$(uname -m)" && tests/system/machine.sh; }
find_pods() { scripts/pods.sh 1.33.4 1.34.3 >target/pods; }
if asked unit; then beside systems systems; fi
if asked unit; then beside pods find_pods; fi
if asked ops; then beside ops tests/ops/run.sh; fi
boot_image() { scripts/build-static.sh lab x86_64 agent && images/netboot/build.sh x86_64; }
if asked firmware; then beside boot-image boot_image; fi
for name in "${tiers[@]}"; do
    case $name in
    fmt)
        tier fmt "checking the formatting"
        cargo fmt --all --check
        ;;
    lint)
        tier lint "clippy, shellcheck, ruff and mypy; warnings are errors"
        scripts/lint.sh
        cargo clippy --workspace --all-targets --locked --quiet -- -D warnings
        ;;
    deny)
        tier deny "licences, sources, banned crates (advisories are checked nightly)"
        cargo deny --locked --log-level error check bans licenses sources
        ;;
    quick)
        tier quick "unit tests of the programs"
        # The crates in tests/ would have both programs compiled a second time.
        programs=(--package=muster{,-agent,-protocol,-identity})
        cargo test "${programs[@]}" --lib --locked --no-run
        cargo test "${programs[@]}" --lib --locked --quiet
        ;;
    bare)
        tier bare "protocol builds for a target without an operating system"
        if ! has_library_source; then
            skip bare "the source of core and alloc is missing: Debian's rust-web-src is not installed"
            continue
        fi
        scripts/bare.sh
        ;;
    unit)
        tier unit "unit, property, golden and namespace tests"
        cargo nextest run --workspace --locked --no-run --cargo-quiet
        joined systems
        K3S_STANDIN_ETCD=$(real_etcd)
        MUSTER_CONTAINERD=$(real_containerd)
        MUSTER_MACHINE=$(tests/system/machine.sh)
        MUSTER_NODE_IMAGE=$(images/node/build.sh "$(uname -m)")/root.erofs
        joined pods
        MUSTER_KUBERNETES=$(<target/pods)
        filter=()
        if [ -z "$MUSTER_KUBERNETES" ]; then
            filter=(--filterset 'not (package(system-tests) & test(/^kubernetes::/))')
            skipped=$((skipped + 1))
        fi
        export K3S_STANDIN_ETCD MUSTER_KUBERNETES MUSTER_CONTAINERD MUSTER_MACHINE MUSTER_NODE_IMAGE
        PATH=$(dirname "$(scripts/kubectl.sh)"):$PATH
        keep_crates
        # Tests have time limits. Their writes would wait for everything that the build has written.
        sync
        export MUSTER_BUILT=yes
        if asked firmware; then beside firmware scripts/faults.sh; fi
        # The machine in QEMU would end last, so it comes first.
        nice -n 5 cargo nextest run --workspace --locked "${filter[@]}"
        no_skips
        ;;
    ops)
        tier ops "alerts, sandbox images and Ansible roles, with the real tools"
        joined ops
        ;;
    demo)
        tier demo "seven container machines, from power-on to running pods; a server loses its disk"
        scripts/demo.sh
        ;;
    firmware)
        tier firmware "a machine with real firmware in QEMU joins a cluster of containers, through power cuts"
        if [ -n "${background[firmware]:-}" ]; then joined firmware; else scripts/faults.sh; fi
        ;;
    *) die "unknown tier \`$name\`" "${all[*]}, or quick" ;;
    esac
    passed=$((passed + 1))
    say "tier $name passed ($SECONDS s elapsed)"
done
if asked unit; then slowest; fi
printf '\ntiers: %d passed, 0 failed, %d skipped\n' "$passed" "$skipped"
