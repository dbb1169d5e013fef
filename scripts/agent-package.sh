#!/usr/bin/env bash
# Makes a Debian package of the agent, for machines that keep their own system (docs/adopt.md). Installing it starts
# nothing.
#
#   agent-package.sh ARCH PROGRAM FOLDER      makes FOLDER/muster-agent_VERSION_ARCH.deb
#
# It needs notices/muster-agent-ARCH.txt beside PROGRAM, as build-static.sh writes it.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"

[ $# = 3 ] || die "expected an architecture, a program and a directory" "agent-package.sh x86_64 target/dist/muster-agent-x86_64 target/dist"
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"
install -D -m 755 "$2" "$root/usr/bin/muster-agent"
debian_package "$root" muster-agent "$(debian_arch "$1")" "$3" "$(dirname "$2")/notices/muster-agent-$1.txt" <<'CONTROL'
Description: adds this machine to a k3s cluster that Muster runs
 Run "muster-agent adopt" after the installation. It shows what it would change,
 and asks. "muster-agent leave" undoes all of it. Installing or removing this
 package changes nothing else.
CONTROL
