#!/usr/bin/env bash
# Builds everything that a provisioner needs, in target/dist:
#
#   muster-ARCH                           the provisioner, a static program
#   muster-agent-ARCH                     the agent, also static
#   muster-agent_VERSION_ARCH.deb         the agent for machines that keep their system
#   netboot-ARCH/  node-ARCH/             what `muster image build` makes boot images and node images from
#   notices/                              the licences and sources of the third-party software in all of these
#   recipes/  service/                    the scripts of `muster image build --fresh`; systemd's unit and its user
#   install.sh  uninstall.sh  SHA256SUMS
#
#   dist.sh [x86_64|aarch64]...           images only for these machines; for both when none is named
#
# PROVISIONERS and AGENTS name the architectures for which the two programs are built; the default is both.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

if [ "${1:-}" != --build ]; then
    scripts/host.sh require images rust
    say "building optimised programs and the images (log: target/dist.log)"
    logged target/dist.log scripts/dist.sh --build "$@"
    exit
fi
shift

asked=" ${*:-x86_64 aarch64} " provisioners=" ${PROVISIONERS:-x86_64 aarch64} " agents=${AGENTS:-x86_64 aarch64}
groups=(build images)
for arch in $asked $provisioners $agents; do debian_arch "$arch" >/dev/null; done
for arch in $agents; do groups+=("$arch-unknown-linux-musl"); done
for arch in $asked; do
    if [ "$arch" != "$(uname -m)" ]; then groups+=(foreign); fi
    if [ "$arch" = aarch64 ]; then groups+=(aarch64-unknown-uefi); fi
done
scripts/setup.sh "${groups[@]}"
for arch in $asked; do can_run "$arch"; done
dist=$repo/target/dist
rm -rf "$dist"
as_builder mkdir -p "$dist/notices"
images() {
    # They use the processors that the compiler leaves idle: the last step of each program takes minutes on one.
    renice -n 19 $BASHPID >/dev/null
    for arch in x86_64 aarch64; do
        [[ $asked = *" $arch "* ]] || continue
        node=$(images/node/build.sh "$arch")
        cp -r "$(images/netboot/build.sh "$arch")" "$dist/netboot-$arch"
        mkdir "$dist/node-$arch"
        cp "$node/manifest.json" "$dist/node-$arch/"
        zstd -q -T0 -9 "$node/root.erofs" -o "$dist/node-$arch/root.erofs.zst"
        scripts/notices.py images "$dist/netboot-$arch" "$node" "$(images/node/base.sh "$arch")" \
            "$cache/debian13/$(debian_arch "$arch")/packages" >"$dist/notices/images-$arch.txt"
    done
}
beside images images
for arch in $agents; do
    programs=(agent)
    if [[ $provisioners = *" $arch "* ]]; then programs+=(provisioner); fi
    scripts/build-static.sh "$arch" "${programs[@]}"
    scripts/agent-package.sh "$arch" "$dist/muster-agent-$arch" "$dist"
done
say "finishing the images"
joined images
install -m 755 scripts/install.sh scripts/uninstall.sh "$dist/"
install -D -m 644 -t "$dist/service" packages/muster/usr/lib/{systemd/system/muster.service,sysusers.d/muster.conf}
copy_recipes "$dist/recipes"
copy_manual "$dist/doc"
cd "$dist"
find . -type f ! -name SHA256SUMS -printf '%P\n' | sort | xargs -d '\n' sha256sum >"$dist.sums"
mv "$dist.sums" SHA256SUMS
say "target/dist is complete: $(du -sh . | cut -f1)"
