#!/usr/bin/env bash
# Builds or downloads all that container machines need besides Muster's programs, for the demo and the tests alike.
# `use_machine_parts` of lib.sh then exports the paths.
#
#   machine-parts.sh [VERSION...]     the versions of Kubernetes, as for pods.sh
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

parts=target/machine-parts
mkdir -p $parts
scripts/setup.sh images machines
node_image() { images/node/build.sh "$(uname -m)" --for-containers | sed 's|$|/root.erofs|' >$parts/MUSTER_NODE_IMAGE; }
adopted_system() { tests/system/machine.sh >$parts/MUSTER_MACHINE; }
beside node-image node_image
beside adopted-system adopted_system
scripts/pods.sh "$@" >$parts/MUSTER_KUBERNETES
real_etcd >$parts/K3S_STANDIN_ETCD
joined node-image
joined adopted-system
