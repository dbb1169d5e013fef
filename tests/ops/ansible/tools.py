"""Runs Ansible for the tests of the collection."""

import functools
import json
import os
import re
import subprocess
import tempfile
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import ansibles

REPO = Path(__file__).resolve().parents[3]
COLLECTION = REPO / "ansible-compat"

# Shows copies of /etc, /var and /usr/local in a mount namespace. What is written there is lost when it ends.
PRIVATE_FOLDERS = """
set -e
mount -t tmpfs tmpfs "$1"
for folder in etc var usr/local; do
    mkdir -p "$1/$folder/new" "$1/$folder/work"
    mount -t overlay overlay -o "lowerdir=/$folder,upperdir=$1/$folder/new,workdir=$1/$folder/work" "/$folder"
done
mkdir -p /etc/systemd/system /etc/cron.d
echo ready
exec cat
"""


class Core:
    """One ansible-core, with the collection installed as the docs say."""

    def __init__(self, folder):
        self.folder = folder
        self.home = tempfile.TemporaryDirectory(prefix="muster-ansible-")
        self.env = dict(
            os.environ,
            PATH=f"{folder}:{os.environ['PATH']}",
            HOME=self.home.name,
            LC_ALL="C.UTF-8",
            ANSIBLE_COLLECTIONS_PATH=f"{self.home.name}/collections",
            ANSIBLE_NOCOLOR="1",
            ANSIBLE_PIPELINING="1",
            ANSIBLE_PYTHON_INTERPRETER="/usr/bin/python3",
        )
        code, output = self.run("ansible-galaxy", "collection", "install", COLLECTION, "-p", f"{self.home.name}/collections")
        if code:
            raise RuntimeError(output)

    def run(self, *command, inside=None, cwd=REPO, **env):
        """Runs a command, and returns its exit status and all output. `inside` is the process whose mounts are used."""
        enter = ["nsenter", f"--mount=/proc/{inside}/ns/mnt"] if inside else []
        done = subprocess.run(
            [*enter, *command], env=dict(self.env, PWD=str(cwd), **env), cwd=cwd, stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=900,
        )
        return done.returncode, done.stdout

    def file(self, name, text):
        """Writes a file in this core's home directory, and returns its path."""
        path = Path(self.home.name, name)
        path.write_text(text)
        return str(path)


@functools.cache
def cores():
    """Every ansible-core in PATH."""
    return ansibles.side_by_side(Core, ansibles.folders())


def with_every_core(method):
    """Runs a test method once for each ansible-core, side by side."""

    @functools.wraps(method)
    def test(self):
        ansibles.side_by_side(functools.partial(method, self), cores())

    return test


def changes(output):
    """How many tasks changed something, by host. Fails if one failed."""
    recap = re.findall(r"^(\S+) +: ok=\d+ +changed=(\d+) +unreachable=(\d+) +failed=(\d+) ", output, re.MULTILINE)
    if not recap or any((unreachable, failed) != ("0", "0") for _, _, unreachable, failed in recap):
        raise AssertionError(output)
    return {host: int(changed) for host, changed, _, _ in recap}


@contextmanager
def private_folders():
    """Gives the process that has these copies. They end with it, also if the tests are killed."""
    with tempfile.TemporaryDirectory(prefix="muster-ansible-") as place:
        command = ["unshare", "--mount", "--propagation", "private", "sh", "-c", PRIVATE_FOLDERS, "sh", place]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
            if holder.stdout.readline() != "ready\n":
                raise RuntimeError("the folders cannot be overlaid; are you root?")
            yield holder.pid


@contextmanager
def http_server(answer):
    """Runs an HTTP server, and gives its address. `answer(method, path, body)` returns status and JSON, or bytes."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def handle_one(self):
            body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
            status, document = answer(self.command, self.path, json.loads(body or "null"))
            data = document if isinstance(document, bytes) else json.dumps(document).encode()
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data)

        do_GET = do_POST = do_PATCH = handle_one

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
