#!/usr/bin/env bash
# Builds static musl programs for both architectures: in target/dist for a release, in target/programs for the lab.
#
#   build-static.sh [lab] [x86_64|aarch64]... [agent|provisioner|standin]...     all of each when none is named
#
# Programs for the lab are linked faster, and run a little slower.
#
# It uses rustup's musl targets if they are installed. Otherwise it uses Debian's rustc-web, and builds the standard
# library from its source. In both cases, zig compiles the C parts and links.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
become_builder "$@"

architectures=() programs=() profile=release dist=$repo/target/dist
for word in "$@"; do
    case $word in
    lab) profile=lab dist=$repo/target/programs ;;
    x86_64 | aarch64) architectures+=("$word") ;;
    agent | provisioner | standin) programs+=("$word") ;;
    *) die "unknown word \`$word\`" "lab, x86_64, aarch64, agent, provisioner or standin" ;;
    esac
done
[ ${#architectures[@]} -gt 0 ] || architectures=(x86_64 aarch64)
[ ${#programs[@]} -gt 0 ] || programs=(agent provisioner standin)

# Prints the crate and the file name of a program.
crate_of() {
    case $1 in
    agent) echo muster-agent muster-agent ;;
    provisioner) echo muster muster ;;
    standin) echo k3s-standin k3s-standin ;;
    esac
}

tools=$cache/tools/bin
[ -x "$tools/cargo-zigbuild" ] || die "no cargo-zigbuild in $tools" "scripts/setup.sh build"
# The folder changes with the version of zig, which cargo does not notice, and with the lock file, so that old crates
# can be deleted.
key=$(versions_key "$cache/tools/installed")
# A release build takes many minutes. With its own directory and lock, it does not block the tests.
if [ "$profile" = release ]; then shared_target musl-release "$key"; else shared_target musl "$key"; fi
mkdir -p "$dist"
cd "$repo"

by_debian() { [ -x /usr/bin/rustc ] && [ -x /usr/bin/cargo ] && has_library_source; }

for arch in "${architectures[@]}"; do
    target=$arch-unknown-linux-musl
    options=(--profile "$profile" --locked --target "$target")
    for program in "${programs[@]}"; do
        read -r crate bin < <(crate_of "$program")
        options+=(--package "$crate" --bin "$bin")
    done
    # For the CUDA check in the agent. An old glibc's programs also run with every newer one.
    export MUSTER_GLIBC_CC="python-zig cc -target $arch-linux-gnu.2.28"
    started=$SECONDS
    if has_rustup_target "$target"; then
        say "$target: rustup's target, $(rustc --version)"
        rustc=rustc
        PATH=$tools:$PATH cargo zigbuild "${options[@]}" >&2
    elif by_debian; then
        say "$target: Debian's $(/usr/bin/rustc --version), standard library from source"
        rustc=/usr/bin/rustc
        # Self-contained linking wants crt objects that only rustup ships; zig brings its own.
        # `-Zbuild-std` is unstable, hence RUSTC_BOOTSTRAP; no other unstable feature is used.
        PATH=$tools:/usr/bin:/bin:/usr/sbin:/sbin RUSTC_BOOTSTRAP=1 RUSTFLAGS="-Clink-self-contained=no" \
            cargo zigbuild "${options[@]}" -Zbuild-std=std,panic_abort >&2
    else
        die "no standard library for $target" "scripts/setup.sh $target"
    fi
    for program in "${programs[@]}"; do
        read -r crate bin < <(crate_of "$program")
        # A running lab must never find half a program.
        install -m 755 "$CARGO_TARGET_DIR/$target/$profile/$bin" "$dist/$bin.partial"
        mv "$dist/$bin.partial" "$dist/$bin-$arch"
        say "$bin-$arch: $(($(stat -c %s "$dist/$bin-$arch") / 1024)) KiB"
        if [ "$profile" = release ] && [ "$program" != standin ]; then
            mkdir -p "$dist/notices"
            program_notices "$crate" "$arch" "$rustc" >"$dist/notices/$bin-$arch.txt"
        fi
    done
    say "$target: $((SECONDS - started)) s"
done
