#!/bin/sh
# Installs Muster from the folder that `make dist` made. Run it as root, on the provisioner:
#
#   ./install.sh        everything to /usr/local/lib/muster, and the command to /usr/local/bin/muster;
#                       also the user `muster` and systemd's unit, which `muster up` starts
#
# The previous version stays in /usr/local/lib/muster.old. Its install.sh installs it again.
# PREFIX=/opt/muster installs below that folder instead, without user and unit.
set -eu
umask 022
PATH=$PATH:/usr/sbin:/sbin
cd "$(dirname "$0")"
sha256sum --check --quiet SHA256SUMS
if [ ! -f "muster-$(uname -m)" ]; then
    echo "install: this directory has no \`muster\` for $(uname -m)" >&2
    echo "hint: a provisioner needs a 64-bit system, x86_64 or aarch64; \`make dist\` builds for both" >&2
    exit 1
fi
prefix=${PREFIX:-/usr/local}
to=$prefix/lib/muster
if [ -z "${PREFIX:-}" ] && [ "$(id -u)" != 0 ]; then
    printf 'install: installing to %s needs root\nhint: sudo %s\n' "$prefix" "$PWD/install.sh" >&2
    exit 1
fi

# `muster serve` opens its ports as root, and then runs as this user.
add_user() {
    if id muster >/dev/null 2>&1; then return; fi
    echo "install: adding the user muster" >&2
    if command -v systemd-sysusers >/dev/null; then
        systemd-sysusers - <service/muster.conf
    elif command -v useradd >/dev/null; then
        useradd --system --user-group --no-create-home --home-dir / --shell /usr/sbin/nologin muster
    else
        adduser -S -H muster # BusyBox
    fi
}

# The package's unit starts this installation, too. A unit that the administrator has written or masked stays.
add_unit() {
    unit=/etc/systemd/system/muster.service
    if [ ! -d /etc/systemd ] || [ -e /usr/lib/systemd/system/muster.service ] || cmp -s service/muster.service $unit; then return; fi
    if [ -e $unit ] && ! cmp -s "$to/service/muster.service" $unit; then
        echo "install: $unit differs from $to/service/muster.service, and stays in use" >&2
        return
    fi
    echo "install: writing $unit" >&2
    install -D -m 644 service/muster.service $unit.new
    mv $unit.new $unit
    if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
}

mkdir -p "$prefix/bin" "$prefix/lib"
if [ -z "${PREFIX:-}" ]; then
    mkdir -p /etc/muster # for cluster.toml
    add_user
    add_unit
fi
is_installed() { cmp -s SHA256SUMS "$to/SHA256SUMS" && (cd "$to" && sha256sum --check --status SHA256SUMS); }
if ! is_installed; then
    rm -rf "$to.new"
    cp -r . "$to.new"
    # So both versions are complete after a power cut. The links in recipes/ lead nowhere on this host.
    find "$to.new" ! -type l -exec sync {} +
    if [ -L "$to" ]; then
        rm "$to" # leads to the Debian package, which stays
    elif [ -s "$to/SHA256SUMS" ] && ! grep -qvxFf SHA256SUMS "$to/SHA256SUMS"; then
        # The same version with more parts, or a repair. The previous version stays, and so does a running `muster up`'s program.
        find . -type f ! -name SHA256SUMS | while IFS= read -r file; do
            if cmp -s "$to.new/$file" "$to/$file"; then continue; fi
            mkdir -p "$(dirname "$to/$file")"
            mv "$to.new/$file" "$to/$file"
        done
        mv "$to.new/SHA256SUMS" "$to/"
        rm -r "$to.new"
    elif [ -e "$to" ]; then
        rm -rf "$to.old"
        mv "$to" "$to.old"
    fi
    [ ! -e "$to.new" ] || mv "$to.new" "$to"
fi
ln -sfn "$to/muster-$(uname -m)" "$prefix/bin/muster"
"$prefix/bin/muster" --version
