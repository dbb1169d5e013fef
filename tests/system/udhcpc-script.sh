#!/bin/sh
# Sets the address that udhcpc has leased for a container's network boot. Debian's script would also change the host's
# name servers.
[ "$1" != bound ] || ip address replace "${ip:?}/${mask:?}" dev "${interface:?}"
