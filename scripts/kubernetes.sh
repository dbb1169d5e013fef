#!/usr/bin/env bash
# Downloads what container machines need to run real pods, for this host's architecture. Prints its directory:
#
#   vVERSION/   kube-apiserver, kube-controller-manager, kube-scheduler, kubelet, kube-proxy, kubectl
#   bin/        containerd, containerd-shim-runc-v2, ctr, runc
#   cni/        bridge, host-local, loopback
#   images/     pause.tar, busybox.tar, coredns.tar: muster.test/NAME:1, for `ctr images import`
#
#   kubernetes.sh [VERSION...]     default: 1.34.3. Further versions are added to the same directory.
#
# Kubernetes and CoreDNS come from conda-forge if micromamba is installed, and otherwise from their own releases. The rest
# comes from Debian 13. After a failure, the last line on stderr says why: callers show it and continue without pods.
#
#   MUSTER_MICROMAMBA          the name or path of micromamba; `none` selects the projects' own releases
#   MUSTER_KUBERNETES_URL      a mirror of https://dl.k8s.io
#   MUSTER_COREDNS_URL         a mirror of https://github.com/coredns/coredns/releases/download
#   MUSTER_STALL_SECONDS       how long a download from these two may stall (default 20)
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"

versions=("${@:-1.34.3}")
programs=(kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy kubectl)
coredns=1.8.4
packages=(containerd runc containernetworking-plugins busybox-static libc6)
pack=$repo/images/lab/pod_images.py
micromamba=$(command -v "${MUSTER_MICROMAMBA:-micromamba}" || true)
arch=$(uname -m)
prefix=$cache/kubernetes/$arch-
directory=$prefix$({ echo "$coredns ${packages[*]}"; cat "$pack"; } | short_hash)
work=$cache/kubernetes/work

main() {
    local version missing=()
    case $arch in x86_64 | aarch64) ;; *) die "pods need an x86-64 or arm64 host, and this one is $arch" ;; esac
    for version in "${versions[@]}"; do
        [[ $version =~ ^[0-9]+\.[0-9]+\.[0-9]+$ ]] || die "\`$version\` is not a Kubernetes version such as 1.34.3"
        [ -d "$directory/v$version" ] || missing+=("$version")
    done
    if [ ${#missing[@]} != 0 ]; then
        lock kubernetes
        # A run that was killed leaves its files here, and nowhere else.
        rm -rf "$work"
        mkdir -p "$work"
        trap 'rm -rf "$work"' EXIT
        [ -d "$directory" ] || add_runtime
        for version in "${missing[@]}"; do
            [ -d "$directory/v$version" ] || add_kubernetes "$version"
        done
        touch "$directory"
        forget_old "$prefix"
    fi
    finished "$directory"
}

# Creates the directory, with everything but Kubernetes. CoreDNS comes first: a host without network fails there at once.
add_runtime() {
    local new=$work/new debs=$work/debs archive
    say "downloading CoreDNS $coredns and containerd"
    mkdir -p "$new"/{bin,cni,images}
    if [ -n "$micromamba" ]; then
        from_conda_forge "CoreDNS $coredns" "coredns=$coredns"
        mv "$work/conda/bin/coredns" "$work/"
    else
        archive=coredns_${coredns}_linux_$(debian_arch "$arch").tgz
        download "${MUSTER_COREDNS_URL:-https://github.com/coredns/coredns/releases/download}/v$coredns/$archive" "$work/$archive"
        attempt "cannot unpack $archive" tar -C "$work" --no-same-owner -xzf "$work/$archive" coredns
    fi
    attempt "cannot download containerd" "$repo/scripts/debian13.sh" update
    attempt "cannot download containerd" "$repo/scripts/debian13.sh" unpack "$arch" "$debs" "${packages[@]}"
    ln -L "$debs"/usr/bin/{containerd,containerd-shim-runc-v2,ctr} "$debs/usr/sbin/runc" "$new/bin/"
    ln -L "$debs"/usr/lib/cni/{bridge,host-local,loopback} "$new/cni/"
    attempt "cannot build the container images" python3 "$pack" "$arch" "$debs" "$work/coredns" "$new/images"
    publish "$new" "$directory"
}

add_kubernetes() { # VERSION
    local new=$work/v$1 program other
    # After a change to the images, an older directory still has the programs.
    for other in "$prefix"*/"v$1"; do
        if [ -d "$other" ] && [ ! -d "$new" ]; then cp -al "$other" "$new"; fi
    done
    if [ ! -d "$new" ]; then
        say "downloading Kubernetes $1"
        mkdir "$new"
        if [ -n "$micromamba" ]; then from_conda_forge "Kubernetes $1" kubernetes-{server,node,client}"=$1"; fi
        for program in "${programs[@]}"; do
            if [ -n "$micromamba" ]; then
                ln -L "$work/conda/bin/$program" "$new/"
            else
                download "${MUSTER_KUBERNETES_URL:-https://dl.k8s.io}/v$1/bin/linux/$(debian_arch "$arch")/$program" "$new/$program"
            fi
        done
        chmod 755 "$new"/*
    fi
    publish "$new" "$directory/v$1"
}

# Installs these packages into $work/conda, without their dependencies: the programs need only the C library. micromamba
# verifies the checksums, and gives up on a download that stalls for a minute.
from_conda_forge() { # WHAT PACKAGE...
    rm -rf "$work/conda"
    MAMBA_ROOT_PREFIX=$work/mamba CONDA_PKGS_DIRS=$work/mamba/pkgs XDG_CACHE_HOME=$work/mamba \
        MAMBA_REMOTE_CONNECT_TIMEOUT_SECS=5 MAMBA_REMOTE_MAX_RETRIES=0 \
        attempt "cannot download $1 from conda-forge" \
        "$micromamba" create --yes --prefix "$work/conda" --override-channels --channel conda-forge --no-deps "${@:2}"
}

# Both projects publish URL.sha256. Kubernetes writes only the checksum there, and CoreDNS adds the file's name.
download() { # URL FILE
    local curl=(curl --fail --silent --show-error --location --connect-timeout 8 --speed-limit 1000 --speed-time "${MUSTER_STALL_SECONDS:-20}")
    attempt "cannot download $1.sha256" "${curl[@]}" --output "$work/sha256" "$1.sha256"
    attempt "cannot download $1" "${curl[@]}" --output "$2" "$1"
    [ "$(head -c 64 "$work/sha256" | tr -d '\0')" = "$(sha256sum <"$2" | head -c 64)" ] || die "$1 does not match its published checksum"
}

# Runs a command for at most 20 minutes. If it fails, shows its output, and then the reason in one line.
attempt() { # WHAT-FAILED COMMAND...
    local code=0 reason
    timeout --foreground --kill-after 5 1200 "${@:2}" </dev/null >"$work/log" 2>&1 || code=$?
    if [ $code = 0 ]; then return; fi
    cat "$work/log" >&2
    # apt and micromamba print advice after the cause. Other programs end with the cause.
    read -r reason < <(grep -aE '^E: |Download error|does not exist' "$work/log" || tac "$work/log" | grep -avE '^(hint: |\s*$)') || true
    if [ $code = 124 ]; then reason="not finished after 20 minutes"; fi
    die "$1: ${reason:-exit code $code}"
}

# Any other failure, such as a full disk, also ends with one line.
set -E
trap 'die "cannot prepare $directory: \`${BASH_COMMAND%% *}\` failed; check the free space and permissions there"' ERR
main
