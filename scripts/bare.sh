#!/usr/bin/env bash
# Checks `protocol` for a target without an operating system, to prove that it needs none. Without rustup's target,
# `core` and `alloc` are built from Debian's source.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
become_builder "$@"
cd "$repo"

shared_target bare "$(short_hash <Cargo.lock)"
options=(--locked --package muster-protocol --target aarch64-unknown-none)
if has_rustup_target aarch64-unknown-none; then
    cargo check "${options[@]}"
else
    PATH=/usr/bin:/bin RUSTC_BOOTSTRAP=1 cargo check "${options[@]}" -Zbuild-std=core,alloc
fi
