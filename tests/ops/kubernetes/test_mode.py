"""Runs scripts/pods.sh on hosts that lack something. Programs in front of the real ones play those hosts."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

REPO = Path(__file__).resolve().parents[3]
HEALTHY = {
    "scripts/kubernetes.sh": "echo 'kubernetes: downloading' >&2; echo /cache/kubernetes",
    "bin/unshare": "exit 0",
    "bin/grep": "exit 0",
    "bin/awk": 'case $1 in *MemAvailable*) echo 8589934592 ;; *) exec /usr/bin/awk "$@" ;; esac',
    "bin/cat": "echo max",
}
LACKS = {
    "cannot download X: timeout": {"scripts/kubernetes.sh": "echo noise >&2; echo 'kubernetes: cannot download X: timeout' >&2; exit 1"},
    "and 2048 MiB are available": {"bin/cat": "echo 2147483648"},
    "lacks a part of nftables": {"bin/unshare": "[ $2 != nft ] || { echo 'Error: No such file or directory' >&2; exit 1; }"},
    "does not allow network namespaces": {"bin/unshare": "exit 1"},
}


def decide(programs, **variables):
    with tempfile.TemporaryDirectory() as root:
        for name, text in {**HEALTHY, **programs}.items():
            program = Path(root, name)
            program.parent.mkdir(exist_ok=True)
            program.write_text(f"#!/bin/sh\n{text}\n")
            program.chmod(0o755)
        for name in ["pods.sh", "lib.sh"]:
            shutil.copy(REPO / "scripts" / name, Path(root, "scripts"))
        environment = {"PATH": f"{root}/bin:{os.environ['PATH']}", "HOME": root, **variables}
        return subprocess.run([f"{root}/scripts/pods.sh"], env=environment, capture_output=True, text=True, check=False)


class Mode(unittest.TestCase):
    def test_a_host_that_has_everything_runs_pods(self):
        done = decide({}, CI="true")
        self.assertEqual((done.returncode, done.stdout, done.stderr), (0, "/cache/kubernetes\n", ""))

    def test_a_host_that_lacks_something_says_so_in_one_line_and_continues(self):
        for reason, programs in LACKS.items():
            with self.subTest(reason):
                done = decide(programs)
                self.assertEqual((done.returncode, done.stdout), (0, ""))
                self.assertRegex(done.stderr, f"^pods: continuing without pods: [^\n]*{reason}[^\n]*\n$")

    def test_in_ci_that_is_a_failure(self):
        for reason, programs in LACKS.items():
            with self.subTest(reason):
                done = decide(programs, CI="true")
                self.assertEqual((done.returncode, done.stdout), (1, ""))
                self.assertIn(reason, done.stderr)
