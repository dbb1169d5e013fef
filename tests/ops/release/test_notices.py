"""Tests the notices of the images, with small Debian packages. tests/system/tests/all/package.rs has those of the programs."""

import json
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

REPO = Path(__file__).resolve().parents[3]
STATUS = """Package: bash
Source: bash (5.2-1)
Version: 5.2-1+b3

Package: libgcc-s1
Source: gcc-14
Version: 1:14.2-19
"""


class Images(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.boot = {"linux-image-6.12": "6.12-1", "intel-microcode": "1:3.2"}
        self.node = {"bash": "5.2-1+b3", "libgcc-s1": "1:14.2-19"}
        self.kernel = "6.12"
        self.write("base/var/lib/dpkg/status", STATUS)
        self.write("base/usr/share/common-licenses/GPL-2", "the text of the GPL")
        self.write("base/usr/share/doc/bash/copyright", "bash's notice")
        self.write("base/usr/share/doc/gcc-14-base/copyright", "GCC's notice")
        (self.root / "base/usr/share/doc/libgcc-s1").symlink_to("gcc-14-base")
        self.build_package("linux-image-6.12", "Source: linux-signed-amd64 (6.12+1)\nBuilt-Using: linux (= 6.12-1)\n")
        self.build_package("intel-microcode", "")

    def write(self, name: str, text: str) -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def build_package(self, name: str, fields: str) -> None:
        self.write(f"{name}/DEBIAN/control", f"Package: {name}\nVersion: {self.boot[name]}\nArchitecture: all\n{fields}")
        self.write(f"{name}/usr/share/doc/{name}/copyright", f"{name}'s notice")
        (self.root / name / "DEBIAN").chmod(0o755)
        file = f"{name}_{self.boot[name].replace(':', '%3a')}_all.deb"
        subprocess.run(["dpkg-deb", "--build", name, file], cwd=self.root, check=True, capture_output=True)

    def notices(self) -> subprocess.CompletedProcess[str]:
        self.write("netboot/manifest.json", json.dumps({"packages": self.boot}))
        self.write("node/manifest.json", json.dumps({"packages": self.node, "kernel_release": self.kernel}))
        subprocess.run(["tar", "-C", "base", "-cf", "base.tar", "."], cwd=self.root, check=True)
        paths = [self.root / name for name in ["netboot", "node", "base.tar", "."]]
        return subprocess.run([REPO / "scripts/notices.py", "images", *paths], capture_output=True, text=True)

    def assert_refused(self, reason: str) -> None:
        done = self.notices()
        self.assertEqual((done.returncode, done.stdout), (1, ""))
        self.assertIn(reason, done.stderr)

    def test_each_package_has_its_notice_and_its_sources(self) -> None:
        done = self.notices()
        for text in ["bash's notice", "GCC's notice", "linux-image-6.12's notice", "intel-microcode's notice", "the text of the GPL"]:
            self.assertIn(text, done.stdout, done.stderr)
        sources = ["bash/5.2-1", "intel-microcode/1%3A3.2", "gcc-14/1%3A14.2-19", "linux-signed-amd64/6.12%2B1", "linux/6.12-1"]
        self.assertEqual(re.findall(r"https://snapshot.debian.org/package/(.*)/", done.stdout), sources)

    def test_a_package_without_a_notice_stops_the_build(self) -> None:
        (self.root / "base/usr/share/doc/bash/copyright").unlink()
        self.assert_refused("`bash 5.2-1+b3` has no licence file")

    def test_the_notices_of_other_versions_are_not_used(self) -> None:
        self.node["bash"] = "5.3-1"
        self.assert_refused("`bash 5.3-1` is in the node image")
        self.boot["intel-microcode"] = "4"
        self.assert_refused("`intel-microcode 4` is not in")
        self.kernel = "6.13"
        self.assert_refused("different kernels")
