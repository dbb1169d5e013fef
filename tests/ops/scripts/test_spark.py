"""The first step of an `[image] spark` build, with real apt and a local STAND-IN for Ubuntu's repository."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

REPO = Path(__file__).resolve().parents[3]


class SparkPackages(unittest.TestCase):
    work: Path
    unpacked: Path

    @classmethod
    def setUpClass(cls) -> None:
        print("Ubuntu's repository and all its packages are stand-ins", file=sys.stderr)
        cls.work = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        subprocess.run([REPO / "tests/nvidia/spark-repository.sh", cls.work / "ubuntu"], check=True)
        # A valid build in the cache must hide no fault.
        built = cls.build("580", "repositories")
        assert built.returncode == 0, built.stderr
        cls.unpacked = Path(built.stdout.strip())

    @classmethod
    def build(cls, branch: str, repositories: str) -> subprocess.CompletedProcess[str]:
        environment = {
            "PATH": os.environ["PATH"],
            "MUSTER_CACHE": str(cls.work / "cache"),
            "MUSTER_IMAGE_SPARK": branch,
            "MUSTER_SPARK_REPOSITORIES": str(cls.work / "ubuntu" / repositories),
        }
        script = REPO / "images/nvidia/spark.sh"
        return subprocess.run([script], env=environment, capture_output=True, text=True, check=False)

    def assert_refused(self, branch: str, message: str, repositories: str = "repositories") -> None:
        built = self.build(branch, repositories)
        self.assertEqual((built.returncode, built.stdout), (1, ""), built.stderr)
        self.assertRegex(built.stderr, f"(?s)({message}).*\nhint: ")
        self.assertEqual(list(self.unpacked.parent.iterdir()), [self.unpacked])

    def test_the_driver_is_moved_to_usr_without_its_udev_rules(self) -> None:
        driver = self.unpacked / "driver"
        self.assertTrue((driver / "usr/lib/firmware/nvidia/580.1.0/gsp_ga10x.bin").exists())
        self.assertTrue((driver / "usr/sbin/ub-device-create").exists())
        self.assertEqual(list(driver.rglob("*.rules")), [])

    def test_a_wrong_key(self) -> None:
        self.assert_refused("580", "is not the pinned key", "repositories.wrong-key")
        self.assert_refused("580", "NO_PUBKEY|Missing key", "repositories.wrong-signer")

    def test_a_missing_package(self) -> None:
        self.assert_refused("123", "no package `linux-modules-nvidia-123-open-nvidia-hwe-24.04`")
        self.assert_refused("901", "no package `libnvidia-compute-901`")

    def test_a_kernel_that_cannot_run_cuda(self) -> None:
        self.assert_refused("902", "kernel 7.0.0-2-nvidia lacks CONFIG_ARM_SMMU_V3_SVA")

    def test_modules_that_do_not_match(self) -> None:
        self.assert_refused("903", "has version 903.0.9, which does not match the driver 903.1.0")
        self.assert_refused("904", "is for kernel 6.8.0-1-nvidia, not 7.0.0-1-nvidia")
