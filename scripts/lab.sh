#!/usr/bin/env bash
# `make lab`: starts the example's machines with real firmware in QEMU, and waits until they are a ready cluster. It needs
# no KVM. It has the options of `lab cluster`: `scripts/lab.sh --help`.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

case " $* " in *" --k3s"* | *" --fetch"*) scripts/kubectl.sh >/dev/null ;; esac
run_lab cluster "$@"
