#!/usr/bin/env bash
# The one compilation that the demo, the lab and the tests share. Each step only adds to the one before.
#
#   compile.sh demo         the demo's programs
#   compile.sh programs     all programs
#   compile.sh tests        also all tests; target/tests.json lists them
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
become_builder "$@"
cd "$repo"

# A new checkout starts with the crates.io builds of another one that uses the same versions.
crates=$cache/crates/$(versions_key Cargo.toml rust-toolchain.toml)
borrow_crates() {
    if [ -e target/debug ] || [ ! -d "$crates" ]; then return; fi
    cp -a --reflink=auto "$crates" target/debug
}
keep_crates() {
    if [ -d "$crates" ] || [ ! -d target/debug ] || ! command -v python3 >/dev/null; then return; fi
    lock crates
    rm -rf "$crates.partial"
    mkdir -p "$crates.partial"
    our_builds target/debug | tr '\0' '\n' |
        tar --anchored --no-wildcards --exclude-from=- --format=posix -c target/debug/{.fingerprint,build,deps} |
        tar -C "$crates.partial" --strip-components=2 -x
    publish "$crates.partial" "$crates"
    forget_old "$cache/crates/"
}

# With an example among the targets, cargo gives all dependencies the features that they have in the tests. Without one,
# the tests would compile most crates again.
build=(cargo build --workspace --locked --example recover-soon)
mkdir -p target
borrow_crates
say "compiling the ${1:-}"
case ${1:-} in
demo) "${build[@]}" --bin={muster,muster-agent,k3s-standin,boot-machine,demo} ;;
programs) "${build[@]}" --bins ;;
tests)
    # Another command may be reading or writing the list.
    cargo test --workspace --locked --no-run --message-format=json-render-diagnostics >target/tests.json.$$
    mv target/tests.json.$$ target/tests.json
    keep_crates
    ;;
*) die "unknown step \`${1:-}\`" "demo, programs or tests" ;;
esac
