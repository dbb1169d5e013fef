#!/usr/bin/env bash
# Checks the packages against Debian's policy. Errors and warnings fail, except those that a package's file in
# packages/NAME/usr/share/lintian/overrides explains.
#
#   lintian.sh DIRECTORY     as `make package` writes it: target/packages
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"

[ $# = 1 ] || die "a directory with packages is needed" "lintian.sh target/packages"
"$repo/scripts/setup.sh" lintian
lintian --no-cfg --allow-root --fail-on error,warning --tag-display-limit 0 "$1"/*.deb ||
    die "lintian rejects the packages in $1" "\`lintian-explain-tags TAG\` explains each finding"
