#!/usr/bin/env bash
# Adds a container image for each provisioner package to the directory that package.sh has made. It needs no daemon, and runs
# no program of the image, so one host builds both architectures.
#
#   muster-container_VERSION_ARCH.tar     the package's files, BusyBox, OpenSSH's client and CA certificates
#   compose.yaml
#
#   container.sh DIRECTORY                MUSTER_CONTAINER_NAME replaces the image's name, localhost/muster:latest
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"

[ $# = 1 ] || die "a directory with packages is needed" "container.sh target/packages"
cd "$1"
compgen -G 'muster_*.deb' >/dev/null || die "\`$1\` has no package \`muster\`" "make package"
name=${MUSTER_CONTAINER_NAME:-localhost/muster:latest} debian13=$repo/scripts/debian13.sh
"$repo/scripts/setup.sh" container
"$debian13" update x86_64 aarch64
# Not in /tmp, which may be in memory.
work=$(mktemp -d "$PWD/.container-XXXXXX")
trap 'rm -rf "$work"' EXIT

# Debian 13's programs and their libraries. Nothing is configured, so their other dependencies are left out.
add_debian() { # ROOT ARCH
    local programs=(busybox openssh-client tini) packages applet directory
    mapfile -t packages < <("$debian13" closure "$2" "${programs[@]}" | grep -oE '^(lib|zlib|gcc-|openssl-provider)[^ ]*')
    packages+=("${programs[@]}" ca-certificates)
    "$debian13" unpack "$2" "$1" "${packages[@]}"
    "$debian13" unpack "$2" "$work/base" base-files
    cp -r "$work/base/usr/share/common-licenses" "$1/usr/share/"
    "$repo/scripts/notices.py" container "$1" "$cache/debian13/$(debian_arch "$2")/packages" \
        < <("$debian13" versions "$2" "${packages[@]}") | gzip -9n >"$work/notices.gz"
    "$debian13" versions "$2" "${packages[@]}" | sed 's/^/debian /' >>contents.txt
    mkdir -p "$1"/{data,tmp,etc/ssl/certs}
    chmod 1777 "$1/tmp"
    cat "$1"/usr/share/ca-certificates/mozilla/*.crt >"$1/etc/ssl/certs/ca-certificates.crt"
    rm -rf "$1"/usr/share/{ca-certificates,doc,lintian,locale,man} "$1"/usr/lib/*/gconv
    install -D -m 644 "$work/notices.gz" "$1/usr/share/doc/muster/notices/container-$2.txt.gz"
    for directory in bin sbin lib lib64; do
        if [ -d "$1/usr/$directory" ]; then ln -s "usr/$directory" "$1/$directory"; fi
    done
    for applet in cat chmod cp df false grep ip less ls mkdir mv ping ps rm sh sleep tar vi wget; do
        ln -s busybox "$1/usr/bin/$applet"
    done
}

for package in muster_*.deb; do
    arch=x86_64
    if [[ $package = *_arm64.deb ]]; then arch=aarch64; fi
    root=$work/$arch layout=$work/$arch.oci archive=muster-container_${package#muster_}
    version=$(dpkg-deb --field "$package" Version)
    say "the container image for $arch"
    add_debian "$root" "$arch"
    find . -maxdepth 1 \( -name "$package" -o -name 'muster-images-arm64_*.deb' \) -exec dpkg-deb --extract {} "$root" \;
    rm -r "${root:?}/etc/muster"
    cp -r "$repo/packages/container/root/." "$root"
    chmod -R go-w "$root"/{etc,usr}
    chmod a+rX "$root"/etc/{passwd,group} "$root"/usr/sbin/*

    umoci init --layout "$layout"
    umoci new --image "$layout:image"
    tar -C "$root" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner -cf "$root.tar" .
    umoci raw add-layer --image "$layout:image" --history.created_by scripts/container.sh "$root.tar"
    # ssh takes the home directory from /etc/passwd, which names the same one.
    umoci config --image "$layout:image" --no-history --os linux --architecture "$(debian_arch "$arch")" \
        --config.entrypoint={/usr/bin/tini,-g,--,/usr/sbin/entrypoint} --config.cmd /usr/sbin/run-provisioner \
        --config.env={PATH=/usr/sbin:/usr/bin,HOME=/data/home,MUSTER_CONFIG=/data/cluster.toml,MUSTER_STATE=/data/state,MUSTER_SUPERVISED=1} \
        --config.volume /data --config.workingdir /data --config.label "org.opencontainers.image.version=$version"
    umoci gc --layout "$layout"
    # Docker's classic image store reads manifest.json instead of the OCI index, so `docker save` writes both, too.
    python3 - "$layout" "$name" <<'END'
import json, os, sys
from pathlib import Path
os.chdir(sys.argv[1])
index = json.loads(Path("index.json").read_text())
[image] = index["manifests"]
image["annotations"] = dict.fromkeys(["io.containerd.image.name", "org.opencontainers.image.ref.name"], sys.argv[2])
Path("index.json").write_text(json.dumps(index))
def blob(part: dict[str, str]) -> str:
    return "blobs/" + part["digest"].replace(":", "/")
manifest = json.loads(Path(blob(image)).read_text())
docker = {"Config": blob(manifest["config"]), "RepoTags": [sys.argv[2]], "Layers": [blob(layer) for layer in manifest["layers"]]}
Path("manifest.json").write_text(json.dumps([docker]))
END
    tar -C "$layout" --owner=0 --group=0 --mode=a+rX -cf "${archive%.deb}.tar" oci-layout index.json manifest.json blobs
    rm -rf "$root" "$root.tar" "$layout"
done
sed "s|localhost/muster:latest|$name|" "$repo/packages/container/compose.yaml" >compose.yaml
sort -u -o contents.txt contents.txt
sha256sum -- *.deb *.tar compose.yaml contents.txt >SHA256SUMS
