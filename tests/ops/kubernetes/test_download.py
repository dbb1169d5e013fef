"""Runs scripts/kubernetes.sh against a local server that has the layout of dl.k8s.io and of CoreDNS's GitHub releases.

The programs are placeholders, and so is Debian: the script runs in a copy of the repository with another debian13.sh.
"""

import hashlib
import io
import json
import os
import shutil
import signal
import socket
import subprocess
import tarfile
import tempfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

REPO = Path(__file__).resolve().parents[3]
PROGRAMS = ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy", "kubectl"]
DEBIAN = """#!/bin/bash
[ "$1" = unpack ] || exit 0
for file in bin/{containerd,containerd-shim-runc-v2,ctr,busybox} sbin/runc lib/cni/{bridge,host-local,loopback} \\
    "lib/$2-linux-gnu"/{ld-linux-x86-64.so.2,ld-linux-aarch64.so.1,libc.so.6,libpthread.so.0,libresolv.so.2}; do
    install -D /dev/stdin "$3/usr/$file" <<<$'#!/bin/sh\\necho sh'
done
"""
KUBELET = "/k8s/v1.34.3/bin/linux/amd64/kubelet"
COREDNS = "/coredns/v1.8.4/coredns_1.8.4_linux_amd64.tgz"


def releases() -> dict[str, bytes]:
    files = {}
    for arch in ["amd64", "arm64"]:
        for path in [f"/k8s/v{version}/bin/linux/{arch}/{name}" for version in ["1.33.4", "1.34.3"] for name in PROGRAMS]:
            files[path] = path.encode()
            files[f"{path}.sha256"] = hashlib.sha256(files[path]).hexdigest().encode()
        archive, entry = io.BytesIO(), tarfile.TarInfo("coredns")
        entry.size = len(arch)
        with tarfile.open(fileobj=archive, mode="w:gz") as tar:
            tar.addfile(entry, io.BytesIO(arch.encode()))
        name = f"coredns_1.8.4_linux_{arch}.tgz"
        files[f"/coredns/v1.8.4/{name}"] = archive.getvalue()
        files[f"/coredns/v1.8.4/{name}.sha256"] = f"{hashlib.sha256(archive.getvalue()).hexdigest()}  {name}\n".encode()
    return files


class Server(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.files = releases()
        self.faults: dict[str, str] = {}
        self.requests = 0
        self.stalled, self.closed = threading.Event(), threading.Event()


class Handler(BaseHTTPRequestHandler):
    server: Server

    def do_GET(self) -> None:
        self.server.requests += 1
        path = self.path.removeprefix("/storage")
        body, fault = self.server.files.get(path), self.server.faults.get(path)
        if path == self.path:  # Both hosts may redirect to their storage.
            self.send_response(302)
            self.send_header("Location", f"/storage{path}")
            self.end_headers()
        elif body is None or fault == "missing":
            self.send_error(404)
        else:
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write({None: body, "changed": body[::-1]}.get(fault, body[:5]))
            if fault == "stalled":
                self.server.stalled.set()
                self.server.closed.wait()

    def log_message(self, format: str, *args: object) -> None:
        pass


class Download(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name in ["scripts/kubernetes.sh", "scripts/lib.sh", "images/lab/pod_images.py"]:
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(REPO / name, self.root / name)
        self.write_program("scripts/debian13.sh", DEBIAN)
        self.write_program("uname", "#!/bin/sh\n[ $1 = -m ] && echo x86_64 || echo Linux")
        self.server = self.enterContext(Server())
        threading.Thread(target=self.server.serve_forever, args=[0.01]).start()
        self.addCleanup(self.server.shutdown)
        self.addCleanup(self.server.closed.set)
        self.script = self.root / "scripts/kubernetes.sh"
        self.environment = {
            "PATH": f"{self.root}:/usr/bin:/bin",
            "MUSTER_CACHE": f"{self.root}/cache",
            "MUSTER_MICROMAMBA": "none",
            "MUSTER_KUBERNETES_URL": f"http://127.0.0.1:{self.server.server_port}/k8s",
            "MUSTER_COREDNS_URL": f"http://127.0.0.1:{self.server.server_port}/coredns",
        }

    def write_program(self, name: str, text: str) -> None:
        (self.root / name).write_text(text)
        (self.root / name).chmod(0o755)

    def run_script(self, *versions: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.script, *versions], env=self.environment, capture_output=True, text=True, timeout=60)

    def succeeds(self, *versions: str) -> Path:
        done = self.run_script(*versions)
        self.assertEqual(done.returncode, 0, done.stderr)
        return Path(done.stdout.removesuffix("\n"))

    def fails(self, reason: str, *versions: str) -> None:
        done = self.run_script(*versions)
        self.assertEqual((done.returncode, done.stdout), (1, ""), done.stderr)
        self.assertRegex(done.stderr.splitlines()[-1], f"^kubernetes: .*{reason}")
        self.assertEqual(list(self.root.glob("cache/**/kube-apiserver")), [])

    def test_versions_are_added_to_one_directory_and_downloaded_once(self) -> None:
        directory = self.succeeds()
        self.assertEqual(sorted(os.listdir(directory)), ["bin", "cni", "images", "v1.34.3"])
        self.assertEqual((directory / "v1.34.3/kubelet").read_text(), KUBELET)
        self.assertEqual(self.succeeds("1.34.3", "1.33.4"), directory)
        for version in ["v1.34.3", "v1.33.4"]:
            self.assertEqual({path.name for path in (directory / version).iterdir() if os.access(path, os.X_OK)}, set(PROGRAMS))
        self.server.requests = 0
        self.assertEqual((self.succeeds("1.33.4"), self.server.requests), (directory, 0))

    def test_a_changed_recipe_reuses_kubernetes_and_equal_images_have_equal_bytes(self) -> None:
        first = self.succeeds()
        with (self.root / "images/lab/pod_images.py").open("a") as recipe:
            recipe.write("# changed\n")
        second = self.succeeds()
        self.assertNotEqual(first, second)
        self.assertTrue((first / "v1.34.3/kubelet").samefile(second / "v1.34.3/kubelet"))
        for image in ["images/pause.tar", "images/busybox.tar", "images/coredns.tar"]:
            self.assertEqual((first / image).read_bytes(), (second / image).read_bytes())

    def test_an_arm64_host_gets_arm64_programs_and_images(self) -> None:
        self.write_program("uname", "#!/bin/sh\n[ $1 = -m ] && echo aarch64 || echo Linux")
        directory = self.succeeds()
        self.assertIn("/arm64/", (directory / "v1.34.3/kubelet").read_text())
        subprocess.run(["tar", "-xf", directory / "images/coredns.tar"], cwd=self.root, check=True)
        self.assertEqual(json.loads((self.root / "config.json").read_text())["architecture"], "arm64")
        self.assertEqual(subprocess.check_output(["tar", "-xOf", self.root / "layer.tar", "bin/coredns"]), b"arm64")

    def test_a_bad_download_is_named_in_the_last_line_and_the_next_run_recovers(self) -> None:
        for path in [COREDNS, KUBELET]:
            for fault, reason in [("changed", "does not match"), ("truncated", "bytes"), ("missing", "404")]:
                with self.subTest(path=path, fault=fault):
                    self.server.faults = {path: fault}
                    self.fails(f"{path}.*{reason}")
        self.server.faults = {f"{KUBELET}.sha256": "missing"}
        self.fails("kubelet.sha256.*404")
        self.server.faults = {}
        self.succeeds()

    def test_no_server(self) -> None:
        # A socket that is bound and does not listen refuses connections, and nobody else can take its port.
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            self.environment["MUSTER_COREDNS_URL"] = f"http://127.0.0.1:{closed.getsockname()[1]}"
            self.fails("Failed to connect")

    def test_a_stalled_download_times_out(self) -> None:
        self.server.faults = {COREDNS: "stalled"}
        self.environment["MUSTER_STALL_SECONDS"] = "1"
        self.fails("too slow")

    def test_the_run_after_a_kill_recovers(self) -> None:
        self.server.faults = {KUBELET: "stalled"}
        with subprocess.Popen([self.script], env=self.environment, stderr=subprocess.DEVNULL, start_new_session=True) as script:
            stalled = self.server.stalled.wait(60)
            os.killpg(script.pid, signal.SIGKILL)
        self.assertTrue(stalled)
        self.server.faults = {}
        self.assertEqual((self.succeeds() / "v1.34.3/kubelet").read_text(), KUBELET)

    def test_other_failures_also_end_with_their_reason(self) -> None:
        self.fails("`../1` is not a Kubernetes version", "../1")
        self.write_program("scripts/debian13.sh", "#!/bin/sh\necho no lists; echo hint: online?; exit 1")
        self.fails("cannot download containerd: no lists")
        self.write_program("scripts/debian13.sh", "#!/bin/sh")
        self.fails("`ln` failed")
        self.write_program("micromamba", "#!/bin/sh\necho Download error; echo report a bug; exit 1")
        del self.environment["MUSTER_MICROMAMBA"]
        self.fails("from conda-forge: Download error$")
