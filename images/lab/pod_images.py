#!/usr/bin/env python3
"""Builds the container images of the lab's pods, as archives for `ctr images import`. Equal inputs give equal bytes.

pod_images.py ARCH DEBS COREDNS OUT     DEBS has Debian's busybox-static and libc6, unpacked; COREDNS is the program
"""

import hashlib
import io
import json
import subprocess
import sys
import tarfile
from dataclasses import dataclass, field
from pathlib import Path

# For each architecture: its name in an image, and the path at which programs expect the dynamic loader.
PLATFORMS = {"x86_64": ("amd64", "lib64/ld-linux-x86-64.so.2"), "aarch64": ("arm64", "lib/ld-linux-aarch64.so.1")}


@dataclass
class Image:
    name: str
    config: dict[str, list[str]]
    files: dict[str, Path]
    links: dict[str, str] = field(default_factory=dict)


def main(arch: str, debs: Path, coredns: Path, out: Path) -> None:
    platform, loader = PLATFORMS[arch]
    busybox = debs / "usr/bin/busybox"
    applets = subprocess.check_output([busybox, "--list"], text=True).split()
    # conda-forge links CoreDNS dynamically.
    libraries = debs / f"usr/lib/{arch}-linux-gnu"
    libc = {path: libraries / Path(path).name for path in [loader, "lib/libc.so.6", "lib/libpthread.so.0", "lib/libresolv.so.2"]}
    pause = ["/bin/sh", "-c", "trap exit TERM; sleep inf & wait"]
    images = [
        # The agent recognises a pod's sandbox by the file name of its program. As the real one, it ends on SIGTERM.
        Image("pause", {"Entrypoint": pause}, {"pause": busybox}, {"bin/sh": "/pause", "bin/sleep": "/pause"}),
        Image("busybox", {"Cmd": ["sh"]}, {"bin/busybox": busybox}, {f"bin/{name}": "busybox" for name in applets if name != "busybox"}),
        Image("coredns", {"Entrypoint": ["coredns"]}, {**libc, "bin/coredns": coredns}),
    ]
    for image in images:
        write_archive(image, platform, out / f"{image.name}.tar")


def write_archive(image: Image, platform: str, path: Path) -> None:
    layer = pack_layer(image)
    config = {
        "architecture": platform,
        "os": "linux",
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
        "config": {"Env": ["PATH=/bin"], **image.config},
    }
    manifest = [{"Config": "config.json", "RepoTags": [f"muster.test/{image.name}:1"], "Layers": ["layer.tar"]}]
    with tarfile.open(path, "w") as tar:
        add(tar, "layer.tar", data=layer)
        add(tar, "config.json", data=json.dumps(config).encode())
        add(tar, "manifest.json", data=json.dumps(manifest).encode())


def pack_layer(image: Image) -> bytes:
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        for name in ["bin", "etc", "lib", "lib64"]:
            add(tar, name, tarfile.DIRTYPE)
        add(tar, "tmp", tarfile.DIRTYPE, mode=0o1777)
        for name, source in image.files.items():
            add(tar, name, data=source.read_bytes())
        for name, target in image.links.items():
            add(tar, name, tarfile.SYMTYPE, target=target)
    return layer.getvalue()


def add(tar: tarfile.TarFile, name: str, kind: bytes = tarfile.REGTYPE, *, data: bytes = b"", target: str = "", mode: int = 0o755) -> None:
    entry = tarfile.TarInfo(name)
    entry.type, entry.mode, entry.linkname, entry.size = kind, mode, target, len(data)
    tar.addfile(entry, io.BytesIO(data))


if __name__ == "__main__":
    if len(sys.argv) != 5 or sys.argv[1] not in PLATFORMS:
        sys.exit(__doc__)
    main(sys.argv[1], *map(Path, sys.argv[2:]))
