#!/bin/sh
# Installs Muster from the folder that `make dist` made. Run it as root, on the provisioner:
#
#   ./install.sh        everything to /usr/local/lib/muster, and the command to /usr/local/bin/muster
#
# The previous version stays in /usr/local/lib/muster.old. Its install.sh installs it again.
# PREFIX=/opt/muster installs below that folder instead.
set -eu
umask 022
cd "$(dirname "$0")"
sha256sum --check --quiet SHA256SUMS
if [ ! -f "muster-$(uname -m)" ]; then
    echo "install: this directory has no \`muster\` for $(uname -m)" >&2
    echo "hint: a provisioner needs a 64-bit system, x86_64 or aarch64; \`make dist\` builds for both" >&2
    exit 1
fi
prefix=${PREFIX:-/usr/local}
to=$prefix/lib/muster
mkdir -p "$prefix/bin" "$prefix/lib"
[ -n "${PREFIX:-}" ] || mkdir -p /etc/muster # for cluster.toml
is_installed() { cmp -s SHA256SUMS "$to/SHA256SUMS" && (cd "$to" && sha256sum --check --status SHA256SUMS); }
if ! is_installed; then
    rm -rf "$to.new"
    cp -r . "$to.new"
    # So both versions are complete after a power cut.
    find "$to.new" -exec sync {} +
    if [ -L "$to" ]; then
        rm "$to" # leads to the Debian package, which stays
    elif [ -e "$to" ]; then
        rm -rf "$to.old"
        mv "$to" "$to.old"
    fi
    mv "$to.new" "$to"
fi
ln -sfn "$to/muster-$(uname -m)" "$prefix/bin/muster"
"$prefix/bin/muster" --version
