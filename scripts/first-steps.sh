#!/usr/bin/env bash
# Follows the README's first steps word by word, in a clean Debian 12 and 13 without a compiler, with the packages that `make
# package` has made. They end when container machines are ready nodes. Then the same with the `muster` of `cargo install`.
# The machines are those of docs/install.md. k3s and Kata Containers are stand-ins from a local server.
#
#   first-steps.sh [bookworm|trixie|cargo]...      all when none is named
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

[ $# -gt 0 ] || set -- bookworm trixie cargo
package=$(ls target/packages/muster_*_amd64.deb) || die "no package in target/packages" "make package"
scripts/setup.sh images demo
MUSTER_MACHINE=$(tests/system/machine.sh)
export MUSTER_MACHINE
say "compiling the machines"
cargo build --quiet --locked --workspace --bins --examples
mkdir -p target/programs
strip -o target/programs/k3s-standin-x86_64 "${CARGO_TARGET_DIR:-target}/debug/k3s-standin"
releases=$(images/lab/releases.sh)

# A Debian as its installer leaves it, without any recommended package.
clean_debian() { # SUITE
    local mirror security folder
    mirror=$(debian_mirror debian) security=$(debian_mirror debian-security)
    folder=$cache/clean/$1-$({ echo "$mirror" && declare -f clean_debian; } | short_hash)
    if [ ! -d "$folder" ]; then
        say "installing Debian $1"
        rm -rf "$folder.partial"
        mkdir -p "$folder.partial"
        mmdebstrap --quiet --variant=important --mode=root --format=tar --include=ca-certificates,openssh-client \
            --keyring=/usr/share/keyrings/debian-archive-keyring.gpg "$1" - \
            "deb $mirror $1 main" "deb $mirror $1-updates main" "deb $security $1-security main" |
            tar -C "$folder.partial" --numeric-owner -x
        publish "$folder.partial" "$folder"
        forget_old "$cache/clean/$1-"
    fi
    finished "$folder"
}

# What somebody has before the first step: the package, and the data of the machines.
downloads=$(mktemp -d)/downloads
trap 'rm -rf "${downloads%/*}"' EXIT
mkdir "$downloads"
cp README.md "$package" "$downloads"
dpkg --fsys-tarfile "$package" | tar -xO ./usr/lib/muster/muster-agent-x86_64 >"$downloads/muster-agent"
chmod +x "$downloads/muster-agent"
ssh-keygen -q -t ed25519 -N '' -f "${downloads%/*}/key"
key=$(cat "${downloads%/*}/key.pub")
# shellcheck disable=SC2016 # the marks of Markdown
sed -n '/^```toml$/,/^```$/{//!p}' docs/install.md | sed "s/192\.168\.1\./10.77.0./g; s|ssh-ed25519 AAAA[^\"]*|$key|
    s/^interface .*/&\nclock = \"local\"/" >"$downloads/cluster.toml"
for n in 2 3; do
    echo
    sed -n '/^\[\[machine\]\]$/,/^install/{p; /^install/q}' "$downloads/cluster.toml" |
        sed "s/mini-pc-1/mini-pc-$n/; s/:11\"/:1$n\"/; s/\.11\//.1$n\//"
done >"$downloads/more"
cat "$downloads/more" >>"$downloads/cluster.toml"
rm "$downloads/more"
grep -c '^install = "auto"' "$downloads/cluster.toml" >"$downloads/machines"

for system in "$@"; do
    suite=$system
    rm -f "$downloads/muster"
    if [ "$system" = cargo ]; then
        suite=trixie
        say "cargo install --git"
        # Without `--debug`, it is optimised for many minutes.
        cargo install --debug --quiet --locked --git "file://$repo" --target-dir target --root "${downloads%/*}" muster
        cp "${downloads%/*}/bin/muster" "$downloads"
    fi
    say "the README's first steps on Debian $suite"
    "${CARGO_TARGET_DIR:-target}/debug/newcomer" "$(clean_debian "$suite")" "$downloads" "$releases"
done
