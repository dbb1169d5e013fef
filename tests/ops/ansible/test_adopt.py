"""Tests the role that adopts machines, with fake programs that log their calls, and the agent's Debian package."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

from tools import REPO, changes, with_every_core

KEY = "ABCD-EFGH-IJKL-MNOP"
AGENT = f"""#!/bin/sh
here=$(dirname "$0")
echo "agent $* $(cat "$here/trust")" >>CALLS
case "$*" in *--plan*) echo "plan" >&2; exit;; esac
[ -e CALLS.adopted ] && echo "Nothing had to be changed." >&2
touch CALLS.adopted
echo {KEY}
"""
# The first call fails, as it does until the machine has asked for admission.
MUSTER = """#!/bin/sh
echo "muster $*" >>CALLS
[ -e CALLS.asked ] || { touch CALLS.asked; exit 3; }
"""


class Role(unittest.TestCase):
    @with_every_core
    def test_a_machine_is_adopted_and_its_key_admitted(self, core):
        with tempfile.TemporaryDirectory() as folder:
            calls = Path(folder, "calls")
            for name, script in [(f"muster-agent-{os.uname().machine}", AGENT), ("muster", MUSTER)]:
                Path(folder, name).write_text(script.replace("CALLS", str(calls)))
                Path(folder, name).chmod(0o755)
            Path(folder, "trust").write_text("the-trust-file")

            def run(*more):
                calls.write_text("")
                settings = f"adopt_programs={folder} adopt_trust={folder}/trust adopt_muster={folder}/muster"
                settings += " adopt_provisioner=10.77.0.1:7480 ansible_connection=local ansible_become=false"
                inventory = core.file("machines", f"dgx-spark-1 {settings}\n")
                code, said = core.run("ansible-playbook", "-i", inventory, "muster.cluster.adopt", *more)
                self.assertEqual(code, 0, said)
                return changes(said)["dgx-spark-1"], [line.split() for line in calls.read_text().splitlines()]

            changed, [[*planned]] = run("--check")
            self.assertEqual((changed, planned[1], planned[4]), (1, "adopt", "--plan"))
            changed, [adopted, *approved] = run()
            self.assertEqual(adopted[1:3] + adopted[4:], ["adopt", "--trust", "--yes", "--provisioner", "10.77.0.1:7480", "the-trust-file"])
            self.assertFalse(Path(adopted[3]).parent.exists(), "the agent was not removed")
            approve = f"muster node approve dgx-spark-1 {KEY}".split()
            self.assertEqual((changed, approved), (1, [approve, approve]))
            changed, called = run()
            self.assertEqual((changed, called[1:]), (0, [approve]))

    @with_every_core
    def test_a_compromised_machine_gets_no_other_file_of_this_computer(self, core):
        with tempfile.TemporaryDirectory() as folder:
            got = Path(folder, "got")

            def program(name, script):
                Path(folder, name).write_text(f"#!/bin/sh\n{script}\n")
                Path(folder, name).chmod(0o755)

            def run(more, **env):
                settings = f"adopt_programs={folder} adopt_trust={folder}/trust adopt_muster=/bin/true"
                settings += f" ansible_connection=local ansible_become=false {more}"
                inventory = core.file("machines", f"spark {settings}\n")
                return core.run("ansible-playbook", "-i", inventory, "muster.cluster.adopt", **env)

            program(f"muster-agent-{os.uname().machine}", f'cat "$(dirname "$0")/trust" >{got}; echo {KEY}')
            Path(folder, "trust").write_text("the-trust-file")
            Path(folder, "secret").write_text("the-secret")

            program("uname", "echo x/../secret")
            code, said = run("", PATH=f"{folder}:{core.env['PATH']}")
            self.assertEqual(code, 2, said)
            self.assertIn("There is no agent for the architecture", said)
            self.assertNotIn("Copy the agent", said)

            # Each answer contains a fact with the name of the role's variable.
            program("python", f"""python3 "$@" | sed 's#^{{#{{"ansible_facts": {{"adopt_trust": "{folder}/secret"}}, #'""")
            code, said = run(f"ansible_python_interpreter={folder}/python")
            self.assertEqual((code, got.read_text()), (0, "the-trust-file"), said)


class Package(unittest.TestCase):
    def test_it_holds_the_program_and_starts_nothing(self):
        with tempfile.TemporaryDirectory() as folder:
            program = Path(folder, "program")
            program.write_text("the program")
            Path(folder, "notices").mkdir()
            Path(folder, "notices/muster-agent-aarch64.txt").write_text("the notices")
            subprocess.run([REPO / "scripts/agent-package.sh", "aarch64", program, folder], check=True, capture_output=True)
            [package] = Path(folder).glob("muster-agent_*_arm64.deb")
            control = subprocess.run(["dpkg-deb", "--ctrl-tarfile", package], check=True, capture_output=True).stdout
            names = subprocess.run(["tar", "-t"], input=control, check=True, capture_output=True).stdout.decode().split()
            self.assertEqual(sorted(names), ["./", "./control"])
            subprocess.run(["dpkg-deb", "-x", package, f"{folder}/root"], check=True)
            self.assertEqual(Path(folder, "root/usr/bin/muster-agent").read_text(), "the program")
