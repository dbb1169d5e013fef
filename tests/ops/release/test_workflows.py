"""Tests what the workflows need from their Debian 13 container."""

import platform
import subprocess
import unittest
from pathlib import Path

import yaml

HERE = Path(__file__).resolve().parent
REPO = HERE.parents[2]
FOREIGN = "aarch64" if platform.machine() == "x86_64" else "x86_64"
# Runs `can_run` with QEMU's files of Debian 13 and a plain directory as binfmt_misc, so the host's registrations stay.
CAN_RUN = """
. scripts/lib.sh
binfmt=/proc/sys/fs/binfmt_misc
mount -t tmpfs tmpfs $binfmt
touch $binfmt/register $4
mount --bind "$1/usr/share" /usr/share
mount --bind "$2" /usr/lib/binfmt.d
can_run "$3"
cat $binfmt/register
"""


class Binfmt(unittest.TestCase):
    def can_run(self, rules: str = "usr/lib/binfmt.d", registered: str = "") -> subprocess.CompletedProcess[str]:
        qemu = subprocess.check_output([HERE / "qemu-rules.sh"], text=True).strip()
        command = ["unshare", "--map-root-user", "--mount", "bash", "-c", CAN_RUN, "test", qemu, f"{qemu}/{rules}", FOREIGN, registered]
        return subprocess.run(command, cwd=REPO, capture_output=True, text=True)

    def test_qemu_is_registered_without_systemd(self) -> None:
        done = self.can_run()
        # With the flag F, the kernel opens the emulator at once, so that it also works in mmdebstrap's chroot.
        self.assertRegex(done.stdout, rf"\A:qemu-{FOREIGN}:M:.*:/usr/.*:[A-Z]*F[A-Z]*\n\Z", done.stderr)

    def test_it_is_not_registered_twice(self) -> None:
        done = self.can_run(registered=f"/proc/sys/fs/binfmt_misc/qemu-{FOREIGN}")
        self.assertEqual((done.returncode, done.stdout), (0, ""), done.stderr)

    def test_a_missing_qemu_is_named(self) -> None:
        done = self.can_run(rules="usr/share/doc")
        self.assertEqual(done.returncode, 1)
        self.assertIn("hint: apt-get install qemu-user-static", done.stderr)


class Containers(unittest.TestCase):
    def assert_before(self, workflow: str, job: str, first: str, second: str) -> None:
        steps = yaml.safe_load((REPO / ".github/workflows" / workflow).read_text())["jobs"][job]["steps"]
        self.assertRegex("\n".join(step.get("uses") or step["run"] for step in steps), rf"{first}[\s\S]*{second}")

    def test_zstd_is_installed_before_the_cache_is_read(self) -> None:
        self.assert_before("checks.yml", "checks", "apt-get install .*zstd", "actions/cache@")

    def test_git_trusts_the_checkout_before_the_scripts_run(self) -> None:
        self.assert_before("checks.yml", "checks", "safe.directory", "make ")
        self.assert_before("packages.yml", "build", "safe.directory", "make ")
