#!/usr/bin/env bash
# The nightly workflow: checks security advisories, and runs the released k3s and Kata Containers in the lab (docs/testing.md).
#
#   nightly.sh [--stand-in] [--no-kata] [--only NAME,..] [advisories|cluster]...      both parts when none is named
#
#   --stand-in       needs neither GitHub nor KVM: `muster fetch` downloads stand-ins from a local server
#   --no-kata        leaves Kata out, and so needs no nested KVM
#   --only NAME,..   machines of examples/cluster.toml, with at least one worker
#                    [default: three servers and a worker; one of each if this host has no room for four]
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

usage="nightly.sh [--stand-in] [--no-kata] [--only NAME,..] [advisories|cluster]..."
stand_in='' kata=yes is_chosen='' machines=mini-pc-1,mini-pc-2,mini-pc-3,mini-pc-4 parts=() notes=()
while [ $# -gt 0 ]; do
    case $1 in
    --stand-in) stand_in=yes ;;
    --no-kata) kata='' ;;
    --only)
        [ -n "${2:-}" ] || die "--only needs the names of machines" "$usage"
        machines=$2 is_chosen=yes
        shift
        ;;
    advisories | cluster) parts+=("$1") ;;
    *) die "unknown argument \`$1\`" "$usage" ;;
    esac
    shift
done
[ ${#parts[@]} -gt 0 ] || parts=(advisories cluster)

# Also after a failure, the output ends with what this run does not prove.
mirror=''
finish() {
    local note
    if [ -n "$mirror" ]; then kill "$mirror" || true; fi
    for note in "${notes[@]}"; do say "$note"; done
}
trap finish EXIT

advisories() {
    if [ -n "$stand_in" ]; then
        notes+=("skipped: security advisories, because their database is on GitHub")
        return
    fi
    scripts/setup.sh compile test-tools
    PATH=$build_cache/test-tools/bin:$PATH cargo deny --locked check advisories
}

need_kvm() {
    [ -w /dev/kvm ] || die "cannot use /dev/kvm" "use a host with KVM, or --stand-in"
    # Kata starts a virtual machine inside each of the lab's virtual machines.
    [ -z "$kata" ] || grep -qsx '[Y1]' /sys/module/kvm_{intel,amd}/parameters/nested ||
        die "nested KVM is off" "use a host with nested KVM, or --no-kata"
    export MUSTER_LAB_ACCEL=kvm
}

# Prints what this host lacks for the machines. The build takes 10 GiB of disk, and each guest stores k3s and perhaps Kata.
describe_shortage() {
    local guests memory disk guest_disk=3
    [ -z "$kata" ] || guest_disk=5
    guests=$(tr , '\n' <<<"$machines" | wc -l)
    memory=$(awk '/^MemAvailable:/ { print int($2 / 1048576) }' /proc/meminfo)
    disk=$(df --output=avail --block-size=1G . | tail -n 1 | xargs)
    if [ "$memory" -lt $((3 * guests)) ]; then
        echo "$guests guests need $((3 * guests)) GiB of memory, and $memory GiB are available"
    elif [ "$disk" -lt $((10 + guest_disk * guests)) ]; then
        echo "$guests guests need about $((10 + guest_disk * guests)) GiB of disk, and $disk GiB are free"
    fi
}

# The hosted runner of a private repository has only 8 GB of memory.
fit_machines() {
    local shortage
    shortage=$(describe_shortage)
    if [ -n "$shortage" ] && [ -z "$is_chosen" ]; then
        notes+=("left out: two of the three servers, because $shortage")
        machines=mini-pc-1,mini-pc-4
        shortage=$(describe_shortage)
    fi
    [ -z "$shortage" ] || die "$shortage" "use a larger runner (the variable KVM_RUNNER), or fewer machines with --only"
}

# Prints the example's cluster.toml with Kata's digest, so that `muster fetch` need not ask GitHub's API anonymously.
pin_kata() {
    local version digest
    version=$(sed -n '/^\[kata\]/,/^\[/s/^version = "\(.*\)"/\1/p' examples/cluster.toml)
    digest=$(curl --fail --silent --show-error --max-time 60 --header @- <<<"Authorization: Bearer $GITHUB_TOKEN" \
        "${GITHUB_API_URL:-https://api.github.com}/repos/kata-containers/kata-containers/releases/tags/$version" |
        python3 -c 'import json, sys
print(*(asset["digest"] for asset in json.load(sys.stdin)["assets"] if asset["name"] == sys.argv[1]))' "kata-static-$version-amd64.tar.zst") || true
    [[ $digest =~ ^sha256:[0-9a-f]{64}$ ]] || die "GitHub named no digest for Kata $version" "check GITHUB_TOKEN, or unset it"
    sed "/^\[kata\]/a sha256 = { x86_64 = \"${digest#sha256:}\" }" examples/cluster.toml
}

serve_stand_ins() {
    local releases port
    releases=$(images/lab/releases.sh)
    exec 7< <(exec python3 -u -m http.server --bind 127.0.0.1 0 --directory "$releases" 2>target/mirror.log)
    mirror=$!
    # "Serving HTTP on 127.0.0.1 port 40123 ..."
    read -r -t 60 -u 7 _ _ _ _ _ port _ || die "the local server did not start" "see target/mirror.log"
    export MUSTER_RELEASES=http://127.0.0.1:$port
}

cluster() {
    local options=(--fetch --up-defaults --restore)
    if [ -z "$kata" ]; then
        options+=(--no-kata)
        notes+=("left out: Kata Containers")
    fi
    if [ -n "$stand_in" ]; then
        options+=(--stand-in)
        notes+=("not real: k3s and Kata Containers are stand-ins from a local server (docs/testing.md)")
        notes+=("left out: pods, the Kata pods, the time of k3s's restart, nested KVM, and [kata] require = \"kvm\"")
    else
        fit_machines
        need_kvm
        if [ -n "$kata" ] && [ -n "${GITHUB_TOKEN:-}" ]; then
            mkdir -p target
            pin_kata >target/nightly.toml
            options+=(--config target/nightly.toml)
        fi
        unset GITHUB_TOKEN
        # The worker also needs room for Kata's guests. One has only a CPU limit, one fills 55 % of the node's memory.
        [ -z "$kata" ] || options+=(--memory 3072)
    fi
    notes+=("simulated: the hardware and the LAN, which are QEMU and network namespaces")
    case ,$machines, in
    *,mini-pc-3,*) options+=(--swap-disk mini-pc-3) ;;
    *) notes+=("skipped: replacing a server and moving the virtual IP, which need mini-pc-1, mini-pc-2 and mini-pc-3") ;;
    esac
    export MUSTER_LAB_ARCHITECTURES=x86_64
    ready_lab
    scripts/kubectl.sh >/dev/null
    if [ -n "$stand_in" ]; then serve_stand_ins; fi
    "$lab" cluster --only "$machines" "${options[@]}"
}

for part in "${parts[@]}"; do
    case $part in
    advisories) advisories ;;
    cluster) cluster ;;
    esac
done
