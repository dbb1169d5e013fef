#!/usr/bin/env bash
# Downloads Debian 13 packages, on any machine with apt. It has its own apt configuration in the cache, so the host's
# sources and pins do not matter. Nothing is installed: packages are only unpacked, with `dpkg -x`.
#
#   debian13.sh update [ARCH...]              refresh the lists of this host and of these (kept for MUSTER_LISTS_DAYS, default 7)
#   debian13.sh versions ARCH PACKAGE...      `package version` of each, sorted
#   debian13.sh closure ARCH PACKAGE...       the same with all dependencies
#   debian13.sh depends ARCH PACKAGE          the names of its direct dependencies
#   debian13.sh outdated ARCH NAME=VERSION... refresh the lists; `package old new` of each that has a newer version
#   debian13.sh kernel ARCH                   the release of the current kernel, or MUSTER_KERNEL if Debian has it
#   debian13.sh kernel-packages ARCH          the packages that have this kernel and its modules
#   debian13.sh require ARCH PACKAGE...       fails unless each is the exact name of a package
#   debian13.sh kernels ARCH                  the releases of all its usual kernels, the oldest first
#   debian13.sh unpack ARCH FOLDER PACKAGE... download and unpack these packages (not their dependencies)
#
# ARCH is x86_64 or aarch64. With MUSTER_IMAGE_KERNEL=backports, kernel and firmware come from trixie-backports.
# MUSTER_IMAGE_NVIDIA=BRANCH adds NVIDIA's repositories. With --spark before the command, it reads only the repositories of
# `[image] spark`, so that none of Ubuntu's packages can replace one of Debian's.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"

keyring=/usr/share/keyrings/debian-archive-keyring.gpg
root=$cache/debian13
# It has lists of its own, so that other builds work with a mirror that lacks backports.
if wants_backports; then root=$cache/debian13-backports; fi
if wants_nvidia; then root=$cache/debian13-nvidia-$nvidia_branch; fi
for_spark=''
if [ "${1:-}" = --spark ]; then
    shift
    [ -r "$spark_repositories" ] || die "cannot read $spark_repositories" "correct or unset MUSTER_SPARK_REPOSITORIES"
    for_spark=yes root=$cache/spark-lists/$(short_hash <"$spark_repositories")
fi

report_missing() { # PACKAGE ARCH [HINT]
    [ -z "$for_spark" ] || die "the repositories in $spark_repositories have no package \`$1\`" \
        "correct \`spark\` in [image] of cluster.toml, or try again after Ubuntu's next update"
    die "Debian 13 has no package \`$1\` for $2 in main or non-free-firmware" "${@:3}"
}

report_unreadable_lists() {
    [ -z "$for_spark" ] || die "cannot download the package lists of $spark_repositories, or the pinned key has not signed them" \
        "see apt's message above; MUSTER_SPARK_REPOSITORIES names such a file for mirrors"
    die "cannot read Debian 13's package lists from $mirror${nvidia_branch:+, or those of NVIDIA}" \
        "check the network, or set MUSTER_DEBIAN_MIRROR; debian-archive-keyring must be 2023.3+deb12u2 or newer"
}

# Makes apt use the packages of this architecture.
choose() { # ARCH
    local config
    config=$root/$(debian_arch "$1")/apt.conf
    [ -e "$config" ] || configure "$1"
    export APT_CONFIG=$config
}

configure() { # ARCH
    local arch folder settings security
    arch=$(debian_arch "$1")
    folder=$root/$arch
    mirror=$(debian_mirror debian)
    security=$(debian_mirror debian-security)
    # Debian 12 has trixie's keys since debian-archive-keyring 2023.3+deb12u2.
    [ -r "$keyring" ] || die "no Debian keyring at \`$keyring\`" "apt-get install debian-archive-keyring"
    mkdir -p "$folder"/etc/apt/{apt.conf.d,preferences.d,trusted.gpg.d,sources.list.d} \
        "$folder"/var/lib/{apt/lists/partial,dpkg} "$folder"/var/cache/apt/archives/partial
    [ -e "$folder/var/lib/dpkg/status" ] || : >"$folder/var/lib/dpkg/status"
    if wants_nvidia || [ -n "$for_spark" ]; then "$repo/images/nvidia/configure-apt.sh" "$folder/etc/apt"; fi
    # Several builds may run at the same time, and with a half-written file apt would use the host's sources. So each
    # file is moved to its place when it is complete.
    settings=$(mktemp -d "$folder/.settings-XXXXXX")
    cat >"$settings/sources.list" <<LIST
deb [signed-by=$keyring] $mirror trixie main non-free-firmware
deb [signed-by=$keyring] $mirror trixie-updates main non-free-firmware
deb [signed-by=$keyring] $security trixie-security main non-free-firmware
LIST
    if wants_backports; then
        echo "deb [signed-by=$keyring] $mirror trixie-backports main non-free-firmware" >>"$settings/sources.list"
        printf '%s\n' 'Package: linux-* firmware-*' 'Pin: release n=trixie-backports' 'Pin-Priority: 990' >"$settings/preferences"
        mv "$settings/preferences" "$folder/etc/apt/"
    fi
    {
        cat <<CONF
Dir "$folder/";
Dir::State::status "$folder/var/lib/dpkg/status";
Dir::Bin::methods "/usr/lib/apt/methods";
APT::Architecture "$arch";
APT::Architectures { "$arch"; };
APT::Sandbox::User "root";
APT::Install-Recommends "false";
Acquire::Languages "none";
CONF
        # The host may reach the mirror only through a proxy.
        apt-config dump | grep -E '^Acquire::https?::(Proxy|CAInfo)' || [ $? = 1 ]
    } >"$settings/apt.conf"
    [ -z "$for_spark" ] || : >"$settings/sources.list"
    mv "$settings/sources.list" "$folder/etc/apt/"
    mv "$settings/apt.conf" "$folder/"
    rmdir "$settings"
}

update() { # ARCH...
    local arch stamp lists="the DGX Spark's"
    if [ -z "$for_spark" ]; then
        lists="the Debian 13"
        set -- "$(uname -m)" "$@"
    fi
    lock debian13-lists
    for arch in $(printf '%s\n' "$@" | sort -u); do
        stamp=$root/$(debian_arch "$arch")/updated
        if [ -n "$(find "$stamp" -mtime "-${MUSTER_LISTS_DAYS:-7}" 2>/dev/null)" ]; then continue; fi
        say "updating $lists package lists for $arch"
        # The host may have another mirror or proxy now.
        unset APT_CONFIG
        configure "$arch"
        choose "$arch"
        # Without this error mode, apt succeeds even if it could not download a list.
        apt-get -qq -o APT::Update::Error-Mode=any -o Acquire::Retries=3 update >&2 || report_unreadable_lists
        # Deletes packages that Debian no longer has, because each kernel has a hundred megabytes.
        apt-get -qq -o "Dir::Cache::Archives=$root/$(debian_arch "$arch")/packages/" autoclean >&2
        touch "$stamp"
    done
}

candidates() { # PACKAGE...
    apt-cache policy "$@" | awk '/^[^ ]/ { sub(/:.*/, ""); name = $0 } $1 == "Candidate:" && $2 != "(none)" { print name, $2 }'
}

outdated() { # ARCH NAME=VERSION...
    local arch=$1 found release name new pair
    local -A newest
    shift
    MUSTER_LISTS_DAYS=0 update "$arch"
    [ $# != 0 ] || return 0
    choose "$arch"
    found=$(candidates "${@%%=*}")
    while read -r name new; do newest[$name]=$new; done <<<"$found"
    release=$(kernel "$arch")
    for pair; do
        name=${pair%%=*}
        # Each of Debian's kernels is a package with a new name.
        if [[ $name == linux-image-*+deb13* ]] && dpkg --compare-versions "$release" gt "${name#linux-image-}"; then
            echo "linux-image ${name#linux-image-} $release"
        elif dpkg --compare-versions "${newest[$name]:-}" gt "${pair#*=}"; then
            echo "$name ${pair#*=} ${newest[$name]}"
        fi
    done
}

versions() { # ARCH PACKAGE...
    choose "$1"
    local arch=$1 package found
    shift
    found=$(candidates "$@")
    for package in "$@"; do
        awk -v name="$package" '$1 == name { print; seen = 1; exit } END { exit !seen }' <<<"$found" ||
            report_missing "$package" "$arch"
    done | sort
}

closure() { # ARCH PACKAGE...
    choose "$1"
    shift
    # The second word is NAME_VERSION_ARCH.deb. `--simulate` gives the same list, but takes several times as long.
    apt-get -qq --print-uris install "$@" | sed -n "s/^'[^']*' \([^_]*\)_\([^_]*\)_.*/\1 \2/p" | sed 's/%3a/:/g' | sort
}

depends() { # ARCH PACKAGE
    choose "$1"
    apt-cache depends "$2" | sed -n 's/^[ |]*Depends: <\?\([^>]*\).*/\1/p'
}

kernel() { # ARCH
    if [ -n "${MUSTER_KERNEL:-}" ]; then
        kernels "$1" | grep -Fx -- "$MUSTER_KERNEL" ||
            die "Debian 13 has no kernel \`$MUSTER_KERNEL\` for $1" "set MUSTER_KERNEL to one of: $(kernels "$1" | xargs)"
        return
    fi
    closure "$1" "linux-image-$(debian_arch "$1")" | sed -n 's/^linux-image-\([0-9][^ ]*\) .*/\1/p' | grep . ||
        die "Debian 13 names no kernel for $1"
}

# Newer kernels are split into several packages.
kernel-packages() { # ARCH
    local release part
    release=$(kernel "$1")
    choose "$1"
    for part in image base binary modules; do
        if exists "linux-$part-$release"; then echo "linux-$part-$release"; fi
    done
}

# apt itself would read an unknown name as a regular expression, and a last `-` as "remove".
exists() { [[ $1 =~ ^[a-z0-9][a-z0-9+.-]+$ ]] && apt-cache pkgnames "$1" | grep -Fx -- "$1" >/dev/null; }

require() { # ARCH PACKAGE...
    choose "$1"
    local package
    for package in "${@:2}"; do
        exists "$package" || report_missing "$package" "$1" \
            "correct \`packages\` in [image] of cluster.toml; https://packages.debian.org/trixie/ has the names"
    done
}

kernels() { # ARCH
    choose "$1"
    apt-cache pkgnames linux-image- | sed -n "s/^linux-image-\([0-9][^-]*-$(debian_arch "$1")\)\$/\1/p" | sort -V
}

unpack() { # ARCH FOLDER PACKAGE...
    choose "$1"
    local arch=$1 target=$2 downloads candidates package version file
    shift 2
    downloads=$(dirname "$APT_CONFIG")/packages
    mkdir -p "$downloads" "$target"
    lock "debian13-$(debian_arch "$arch")"
    candidates=$(versions "$arch" "$@")
    # apt verifies the signature chain and the digest, and skips packages that are already complete.
    (cd "$downloads" && apt-get -qq download "$@" >&2)
    while read -r package version; do
        file=$(find "$downloads" -name "${package}_${version//:/%3a}_*.deb")
        [ -n "$file" ] || die "downloaded \`$package $version\` but cannot find it in $downloads"
        dpkg -x "$file" "$target"
    done <<<"$candidates"
}

[ $# -ge 1 ] || die "no command is given" "the first lines of $0 list them"
action=$1
shift
case $action in
update | outdated | versions | closure | depends | kernel | kernel-packages | kernels | require | unpack) "$action" "$@" ;;
*) die "unknown command \`$action\`" "the first lines of $0 list them" ;;
esac
