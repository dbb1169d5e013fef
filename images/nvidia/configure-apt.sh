#!/usr/bin/env bash
# Adds the repositories of NVIDIA's driver to an apt configuration, with only the pinned keys and only the wanted branch.
#
#   configure-apt.sh DIRECTORY     such as /etc/apt. MUSTER_NVIDIA_REPOSITORIES names a file that replaces `repositories`,
#                                  and MUSTER_SPARK_REPOSITORIES one that replaces `spark.repositories`.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"

apt=${1:?usage: configure-apt.sh DIRECTORY}
repositories=${MUSTER_NVIDIA_REPOSITORIES:-$repo/images/nvidia/repositories}
if wants_spark; then repositories=$spark_repositories; fi
work=$(mktemp -d "$apt/.nvidia-XXXXXX")
trap 'rm -rf "$work"' EXIT
gpg=(gpg --batch --quiet --no-autostart --homedir "$work" --log-file /dev/null)

download_key() { # ADDRESS
    if [[ $1 =~ ^debian:([^/]+)(/.*) ]]; then
        "$repo/scripts/debian13.sh" unpack "$(uname -m)" "$work/package" "${BASH_REMATCH[1]}" && cp "$work/package${BASH_REMATCH[2]}" "$work/key"
    else
        curl --fail --silent --show-error --location --max-time 60 --max-filesize 1M --output "$work/key" "$1"
    fi
}

list=$(tr -d '\r' <"$repositories" | grep -Ev '^\s*(#|$)') || die "$repositories names no repository"
while read -r address key_address fingerprint suite; do
    [[ $fingerprint =~ ^[0-9A-F]{40}$ ]] || die "$repositories has no fingerprint for $address" "write 40 hex digits in upper case"
    download_key "$key_address" || die "cannot download the repository's key from $key_address" "check this host's internet access"
    # The download can hold several keys, and apt would trust all of them.
    "${gpg[@]}" --import "$work/key" && "${gpg[@]}" --export "$fingerprint" >"$work/pinned"
    [ -s "$work/pinned" ] || die "$key_address is not the pinned key $fingerprint" \
        "if its owner has announced a new key, update Muster or $repositories"
    mv "$work/pinned" "$apt/$fingerprint.gpg"
    echo "deb [signed-by=$apt/$fingerprint.gpg] $address/ ${suite:-/}" >>"$work/nvidia.list"
done <<<"$list"

# All branches share their package names. NVIDIA also has newer builds of Debian's packages, which must not replace them.
cat >"$work/nvidia.pref" <<PINS
Package: /nv|cuda/
Pin: version $nvidia_branch.*
Pin-Priority: 990

Package: *
Pin: release o=Debian
Pin-Priority: 600
PINS
mkdir -p "$apt"/{sources.list.d,preferences.d}
mv "$work/nvidia.list" "$apt/sources.list.d/"
# Ubuntu has the branch in its package names.
wants_spark || mv "$work/nvidia.pref" "$apt/preferences.d/"
