#!/usr/bin/env bash
# Runs a script that was started with sudo; lib.sh hands over to this one. The script gets the user's Rust, and compiles as
# that user. Afterwards, the user owns what root has written to target/.
#
#   under-sudo.sh COMMAND...
set -euo pipefail
repo=$(cd "$(dirname "$0")/.." && pwd)
home_of() { getent passwd "$1" | cut -d: -f6; }
user_home=$(home_of "$SUDO_UID")
# `sudo -E` keeps the user's HOME, in which root must leave no files.
HOME=$(home_of 0)
export HOME MUSTER_UNDER_SUDO=yes PYTHONDONTWRITEBYTECODE=1
as_user() { setpriv --reuid="$SUDO_UID" --regid="$SUDO_GID" --init-groups env HOME="$user_home" "$@"; }

cargo_home=${CARGO_HOME:-$user_home/.cargo}
rustup_home=${RUSTUP_HOME:-$user_home/.rustup}
if [ -x "$cargo_home/bin/cargo" ]; then PATH=$cargo_home/bin:$PATH; fi
if [ -d "$rustup_home/toolchains" ]; then export RUSTUP_HOME=$rustup_home; fi

# Only in directories of the user. A file with a second link may be in root's cache, and a device would open a disk.
return_files() {
    local directory
    # Another command may have running machines in target/, whose files must keep their owners. The last one returns all.
    flock --nonblock 9 || return 0
    for directory in "$repo/target" "$cargo_home" "$rustup_home"; do
        [ "$(stat -c %u "$directory" 2>/dev/null)" = "$SUDO_UID" ] || continue
        find "$directory" -xdev ! -uid "$SUDO_UID" \( -type d -o -type f -links 1 \) -exec chown -h "$SUDO_UID:$SUDO_GID" {} + || true
    done
}

if [ "$(stat -c %u "$repo")" = "$SUDO_UID" ]; then
    mkdir -p "$repo/target"
    chown -h "$SUDO_UID:$SUDO_GID" "$repo/target"
    if as_user bash -c 'command -v cargo' >/dev/null; then export MUSTER_BUILDER_HOME=$user_home CARGO_HOME=$cargo_home; fi
fi
exec 9<"$repo"
# An earlier run may have been killed.
return_files
flock --shared 9
trap return_files EXIT
"$@" 9<&-
