"""Checks the figures of scripts/cpu-time.sh against a program that uses a known CPU time."""

from checkout import Checkout

BUSY = """
import time
while time.process_time() < 1: pass
print(flush=True)
time.sleep(100)
"""


class CpuTime(Checkout):
    def test_a_process_that_dies_with_its_container_is_counted(self) -> None:
        self.write("busy.py", BUSY)
        self.program("init", "read -r < <(exec /usr/bin/python3 busy.py); exit 3")
        done = self.shell("scripts/cpu-time.sh slow killed unshare --pid --fork ./init", MUSTER_CPU_TIMES="times")
        self.assertEqual(done.returncode, 3, done.stderr)
        cpu, _, tier, name = (self.root / "times").read_text().rstrip().split("\t")
        if name.endswith("(without orphans)"):
            self.skipTest("this host has no writable cgroup v2")
        self.assertEqual((tier, name), ("slow", "killed"))
        self.assertTrue(1 <= float(cpu) < 2, cpu)
