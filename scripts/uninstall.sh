#!/bin/sh
# `make uninstall`: removes what install.sh has installed. The cluster's state, cluster.toml and operator keys stay.
#
# PREFIX=/opt/muster removes the installation below that directory instead.
set -eu
PATH=$PATH:/usr/sbin:/sbin
prefix=${PREFIX:-/usr/local}
installed=$prefix/lib/muster
unit=/etc/systemd/system/muster.service
package_unit=/usr/lib/systemd/system/muster.service
state=/var/lib/muster-provisioner
say() { echo "uninstall: $*" >&2; }
if_systemd_runs() { if [ -d /run/systemd/system ]; then systemctl "$@"; fi; }

# A link leads to the Debian package.
if [ -L "$installed" ] || [ ! -d "$installed" ]; then
    say "\`make install\` has installed nothing in $prefix"
    exit 0
fi
if [ -z "${PREFIX:-}" ] && [ "$(id -u)" != 0 ]; then
    printf 'uninstall: removing %s needs root\nhint: sudo make uninstall\n' "$installed" >&2
    exit 1
fi

remove_unit() {
    wanted=/etc/systemd/system/multi-user.target.wants/muster.service
    if [ ! -e $unit ]; then return; fi
    if [ ! -e $package_unit ]; then
        if_systemd_runs stop muster.service
        rm -f $wanted
    fi
    if ! cmp -s "$installed/service/muster.service" $unit; then
        say "$unit has your changes, and stays"
        return
    fi
    if [ -L $wanted ]; then ln -sfn $package_unit $wanted; fi
    rm $unit
    if_systemd_runs daemon-reload
}

# The next system user would get the same ID, and with it the keys.
remove_user() {
    if [ -e $package_unit ] || ! id muster >/dev/null 2>&1; then return; fi
    if [ -e "${MUSTER_STATE:-$state}" ] || [ -e $state ]; then
        say "the user muster stays, because it owns the state directory"
    elif ! "$(command -v userdel || echo deluser)" muster; then
        say "the user muster stays"
    fi
}

if [ -z "${PREFIX:-}" ]; then
    remove_unit
    remove_user
    if [ ! -e $package_unit ]; then rmdir /etc/muster 2>/dev/null || true; fi
fi
case $(readlink "$prefix/bin/muster") in "$installed"/*) rm "$prefix/bin/muster" ;; esac
rm -rf "$installed.new" "$installed.old" "$installed"
if [ -z "${PREFIX:-}" ] && [ -e $package_unit ]; then if_systemd_runs try-restart muster.service; fi
say "Muster is removed from $prefix. Its state, cluster.toml and operator keys stay, and a cluster keeps running."
