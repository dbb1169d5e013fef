"""Runs Ansible, and Debian's containerd and container registry, for the tests of the role."""

import hashlib
import io
import json
import os
import subprocess
import tarfile
import tempfile
import threading
from contextlib import contextmanager
from pathlib import Path
from urllib.request import Request, urlopen

import ansibles

REPO = Path(__file__).resolve().parents[3]
ROLE = REPO / "ansible-compat/roles/sandbox_images"

# A server ends with the tests, also if they are killed. What it has written is then lost.
ALONE = ["setpriv", "--pdeathsig", "KILL", "unshare", "--mount", "--propagation", "private", "sh", "-c"]
IN_MEMORY = 'mount -t tmpfs tmpfs "$0" && exec "$@"'

CONTAINERD = """
version = 2
root = "DATA/root"
state = "DATA/state"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[grpc]
address = "SOCKET"
[plugins."io.containerd.grpc.v1.cri".cni]
conf_dir = "DATA/cni"
bin_dir = "DATA/cni"
"""
REGISTRY = """
version: 0.1
storage: {filesystem: {rootdirectory: DATA}}
http: {addr: "127.0.0.1:0"}
"""


def with_every_ansible(test):
    """Calls it with each ansible-playbook in PATH, side by side."""
    ansibles.side_by_side(test, [Path(folder, "ansible-playbook") for folder in ansibles.folders()])


def run(*command, folder, **env):
    """Runs a command, and returns its exit status and all output. `folder` is its working directory and HOME."""
    ansible = {f"ANSIBLE_{name}": "1" for name in ("NOCOLOR", "PIPELINING")}
    done = subprocess.run(
        command, cwd=folder, env={**os.environ, "HOME": str(folder), "LC_ALL": "C.UTF-8", **ansible, **env}, timeout=900,
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
    )
    return done.returncode, done.stdout


@contextmanager
def server(folder, config, *command, ready):
    """Runs until the block ends. Gives the line of its log that says it is ready."""
    data = Path(tempfile.mkdtemp(dir=folder))
    file = data.with_suffix(".config")
    file.write_text(config.replace("DATA", str(data)))
    command = [*ALONE, IN_MEMORY, data, *command, file]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        try:
            log = []
            while ready not in (line := process.stderr.readline()):
                log.append(line)
                if not line:
                    raise RuntimeError("".join(log))
            # Nobody reads the rest, but it must not fill the pipe.
            threading.Thread(target=process.stderr.read, daemon=True).start()
            yield line
        finally:
            process.kill()


def digest(data):
    return "sha256:" + hashlib.sha256(data).hexdigest()


class Registry:
    def __init__(self, address):
        self.address = address

    def send(self, method, path, data, kind):
        url = path if path.startswith("http") else f"http://{self.address}{path}"
        return urlopen(Request(url, data, {"Content-Type": kind}, method=method)).headers

    def blob(self, repository, data):
        place = self.send("POST", f"/v2/{repository}/blobs/uploads/", b"", "")["Location"]
        self.send("PUT", f"{place}&digest={digest(data)}", data, "application/octet-stream")
        return {"digest": digest(data), "size": len(data)}

    def manifest(self, repository, kind, **content):
        kind = f"application/vnd.oci.image.{kind}.v1+json"
        data = json.dumps({"schemaVersion": 2, "mediaType": kind, **content}).encode()
        self.send("PUT", f"/v2/{repository}/manifests/{digest(data)}", data, kind)
        return {"mediaType": kind, "digest": digest(data), "size": len(data)}

    def push(self, name, text):
        """An image with one file for both architectures. Gives its entry in lock.json."""
        manifests = []
        for architecture in ("amd64", "arm64"):
            layer = io.BytesIO()
            with tarfile.open(fileobj=layer, mode="w") as tar:
                file = tarfile.TarInfo("text")
                file.size = len(text)
                tar.addfile(file, io.BytesIO(text.encode()))
            rootfs = {"type": "layers", "diff_ids": [digest(layer.getvalue())]}
            config = json.dumps({"os": "linux", "architecture": architecture, "config": {}, "rootfs": rootfs}).encode()
            manifest = self.manifest(
                name, "manifest",
                config={"mediaType": "application/vnd.oci.image.config.v1+json", **self.blob(name, config)},
                layers=[{"mediaType": "application/vnd.oci.image.layer.v1.tar", **self.blob(name, layer.getvalue())}],
            )
            manifests.append({**manifest, "platform": {"os": "linux", "architecture": architecture}})
        index = self.manifest(name, "index", manifests=manifests)
        return {"image": f"{self.address}/{name}", "digest": index["digest"]}


class Node:
    def __init__(self, socket):
        self.ctr = f"ctr --connect-timeout 60s --address {socket} --namespace k8s.io"

    def run(self, *command):
        return subprocess.run([*self.ctr.split(), "images", *command], check=True, stdout=subprocess.PIPE, text=True).stdout

    def images(self):
        """Names and digests."""
        return {line.split()[0]: line.split()[2] for line in self.run("list").splitlines()[1:]}


@contextmanager
def temporary_folder():
    """A directory that is deleted at the end, also if the tests are killed, because then the shell's stdin ends."""
    folder = tempfile.mkdtemp(prefix="muster-sandbox-")
    command = ["sh", "-c", 'cat; rm -r "$0"', folder]
    with subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True):
        yield Path(folder)


@contextmanager
def registry(folder):
    with server(folder, REGISTRY, "docker-registry", "serve", ready="listening on") as line:
        yield Registry(line.partition("listening on ")[2].partition('"')[0])


@contextmanager
def node(folder, name):
    socket = f"{folder}/{name}.sock"
    config = CONTAINERD.replace("SOCKET", socket)
    with server(folder, config, "containerd", "--config", ready="successfully booted"):
        yield Node(socket)
