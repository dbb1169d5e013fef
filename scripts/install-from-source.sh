#!/usr/bin/env bash
# `make install`: builds and installs everything that `muster up` needs on this host.
#
#   install-from-source.sh [x86_64|aarch64]...     images for these machines; by default x86-64, and arm64 if it is installed
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

installed=${PREFIX:-/usr/local}/lib/muster
export PROVISIONERS=${PROVISIONERS:-$(uname -m)}
if [ $# = 0 ]; then
    set -- x86_64
    if [ -e "$installed/node-aarch64" ]; then set -- x86_64 aarch64; fi
fi
scripts/host.sh require images rust
logged target/setup.log scripts/setup.sh provisioner

# Adopted arm64 machines join last, so a first installation need not wait for their agent. An upgrade replaces all at once.
if [ ! -e "$installed/muster-agent-aarch64" ] && [[ "$* $PROVISIONERS" != *aarch64* ]]; then
    AGENTS=x86_64 scripts/dist.sh "$@"
    target/dist/install.sh
    printf '\nMuster is installed (%d s). You can run "sudo muster up" now, in another terminal.\n' $SECONDS
    printf 'Still building: the agent for arm64 machines, such as a DGX Spark. If you have none, Ctrl-C is safe.\n\n'
fi
scripts/dist.sh "$@"
target/dist/install.sh
printf '\nThe installation is complete (%d s).\n' $SECONDS
service=$(systemctl show --property=MainPID --value muster.service 2>/dev/null) || true
if [ "${service:-0}" != 0 ] && [ ! "/proc/$service/exe" -ef "$installed/muster-$(uname -m)" ]; then
    echo 'The service still runs the previous version. Next: sudo systemctl restart muster'
else
    echo 'Next: sudo muster up'
fi
