#!/usr/bin/env bash
# Builds a program in the version that k3s ships, from its Go module. Debian's versions are older. Prints its directory.
#
#   k3s-programs.sh etcd           etcd and etcdutl
#   k3s-programs.sh containerd     containerd, containerd-shim-runc-v2, ctr, and a stand-in for Kata's shim
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"

kata_shim=$repo/tests/k3s-standin/kata-shim.go
case ${1:-} in
etcd) version=3.6.17 key='' ;;
containerd) version=2.3.4 key=-$(short_hash <"$kata_shim") ;;
*) die "unknown program \`${1:-}\`" "k3s-programs.sh etcd|containerd" ;;
esac
out=$cache/k3s-programs/$1-$version-$(uname -m)$key
lock "k3s-programs-$1"
if [ -d "$out" ]; then finished "$out"; exit 0; fi
command -v go >/dev/null || die "$1 $version needs Go 1.21 or newer" "install golang-go of Debian 13, or go of conda-forge"

say "building $1 $version (some minutes)"
rm -rf "$out.partial"
mkdir -p "$out.partial"
trap 'rm -rf "$out.partial"' EXIT
cd "$out.partial"
# Static programs run in any node image. Go downloads a newer toolchain if a module needs one.
export CGO_ENABLED=0 GOTOOLCHAIN=auto
build() { go build -mod=mod -buildvcs=false -ldflags='-s -w' "$@"; }
# `go install` refuses modules that replace others, so they become dependencies of an empty one.
go mod init programs
if [ "$1" = etcd ]; then
    go get go.etcd.io/etcd/{server,etcdutl}/v3@v$version
    build -o bin/etcd go.etcd.io/etcd/server/v3
    build -o bin/etcdutl go.etcd.io/etcd/etcdutl/v3
else
    go mod edit -require github.com/containerd/containerd/v2@v$version
    build -o bin/ github.com/containerd/containerd/v2/cmd/{containerd,containerd-shim-runc-v2,ctr}
    cp "$kata_shim" .
    build -o bin/containerd-shim-kata-v2 .
fi
publish bin "$out"
finished "$out"
