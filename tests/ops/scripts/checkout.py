"""A copy of the scripts in a temporary directory. Programs in front of the real ones play the host."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

REPO = Path(__file__).resolve().parents[3]


class Checkout(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.root = Path(directory.name)
        shutil.copytree(REPO / "scripts", self.root / "scripts")
        for name in ["Cargo.toml", "Cargo.lock"]:
            shutil.copy(REPO / name, self.root)

    def write(self, name, text):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def program(self, name, text):
        self.write(name, f"#!/bin/bash\n{text}\n").chmod(0o755)

    def shell(self, line, **variables):
        environment = {"PATH": f"{self.root}/bin:{os.environ['PATH']}", "HOME": str(self.root), **variables}
        return subprocess.run(["bash", "-c", line], cwd=self.root, env=environment, capture_output=True, text=True, timeout=300)
