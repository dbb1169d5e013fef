#!/usr/bin/env python3
"""Builds local images under the names that images/addons/alerting uses, for a cluster without a registry.

VictoriaMetrics, vmalert and Alertmanager are Debian 13's programs. Debian has no kube-state-metrics, so a web server with
one fixed metric stands in for it.

alerting_images.py OUT
"""

import json
import platform
import re
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from pod_images import PLATFORMS, Image, add, write_archive

REPO = Path(__file__).resolve().parents[2]
PACKAGES = ["victoria-metrics", "prometheus-alertmanager", "busybox-static", "libc6", "libzstd1"]


def list_images(debs: Path, arch: str) -> list[Image]:
    directory = debs / f"usr/lib/{arch}-linux-gnu"
    libraries = {path: directory / Path(path).name for path in [PLATFORMS[arch][1], "lib/libc.so.6", "lib/libzstd.so.1"]}
    templates = {str(path.relative_to(debs)): path for path in debs.glob("usr/share/prometheus/alertmanager/*.tmpl")}
    metrics = debs / "metrics"
    metrics.write_text('kube_node_status_condition{condition="Ready",node="stand-in",status="true"} 1\n')
    programs = {"victoria-metrics": "victoria-metrics", "vmalert": "vmalert", "alertmanager": "prometheus-alertmanager"}
    images = [
        Image(name, {"Entrypoint": [name]}, {**libraries, **templates, f"bin/{name}": debs / "usr/bin" / program})
        for name, program in programs.items()
    ]
    serve = ["busybox", "sh", "-c", "trap exit TERM; busybox httpd -f -p 8080 -h /etc & wait", "sh"]
    pages = {"bin/busybox": debs / "usr/bin/busybox", "etc/metrics": metrics, "etc/healthz": metrics}
    return [*images, Image("kube-state-metrics", {"Entrypoint": serve}, pages)]


def main(out: Path) -> None:
    arch = platform.machine()
    with tempfile.TemporaryDirectory(dir=out.parent) as debs:
        subprocess.run([REPO / "scripts/debian13.sh", "unpack", arch, debs, *PACKAGES], check=True)
        for image in list_images(Path(debs), arch):
            archive = out / f"{image.name}.tar"
            write_archive(image, PLATFORMS[arch][0], archive)
            names = re.findall(r"image: (\S+)", (REPO / f"images/addons/alerting/{image.name}.yaml").read_text())
            # The later manifest replaces the first. containerd takes the digest in a name as it is.
            with tarfile.open(archive, "a") as tar:
                add(tar, "manifest.json", data=json.dumps([{"Config": "config.json", "RepoTags": names, "Layers": ["layer.tar"]}]).encode())


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(Path(sys.argv[1]))
