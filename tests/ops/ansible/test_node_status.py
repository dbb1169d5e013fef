"""Tests the module `node_status` with a fake `muster` that gives right and wrong answers."""

import json
import os
import re
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from tools import COLLECTION, REPO

MODULE = COLLECTION / "plugins/modules/node_status.py"
STATUS = Path(__file__).with_name("status.json").read_text()


class NodeStatus(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def muster_says(self, *answers, code=0):
        """Makes a `muster` that gives these answers, and repeats the last one."""
        for number, answer in enumerate(answers):
            (self.folder / str(number)).write_text(answer)
        self.muster(f"""
            cd {self.folder}
            n=$(cat asked 2>/dev/null || echo 0); echo $((n + 1)) >asked
            [ -f $n ] || n={len(answers) - 1}
            [ "$*" = "status -o json" ] && cat $n; exit {code}""")

    def muster(self, script):
        program = self.folder / "muster"
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)

    def ask(self, **arguments):
        """Runs the module, and returns its result, which must always be JSON."""
        done = subprocess.run(
            [sys.executable, MODULE], input=json.dumps({"ANSIBLE_MODULE_ARGS": arguments}), text=True, capture_output=True,
            env=dict(os.environ, PATH=f"{self.folder}:/usr/bin:/bin"), timeout=300,
        )
        self.assertEqual(done.stderr, "")
        result = json.loads(done.stdout)
        self.assertEqual(done.returncode != 0, result.get("failed", False))
        self.assertFalse(result.get("changed"))
        return result

    def test_it_gives_all_nodes_or_one(self):
        self.muster_says(STATUS)
        self.assertEqual(self.ask()["nodes"], json.loads(STATUS)["machines"])
        self.assertEqual([node["name"] for node in self.ask(name="mini-pc-4")["nodes"]], ["mini-pc-4"])
        self.assertIn("known nodes: mini-pc-1, mini-pc-4", self.ask(name="mini-pc-9")["msg"])

    def test_it_waits_for_a_state(self):
        self.muster_says(STATUS, STATUS.replace("joining", "ready"))
        self.assertEqual({node["state"] for node in self.ask(state="ready")["nodes"]}, {"ready"})
        self.assertEqual((self.folder / "asked").read_text(), "2\n")

    def test_it_waits_no_longer_than_allowed_and_not_in_check_mode(self):
        self.muster_says(STATUS)
        # On a busy host, the fake may need more than this second.
        late = (self.ask(name="mini-pc-4", state="ready", timeout=1)["msg"] for _ in range(30))
        self.assertEqual(next(msg for msg in late if "timed out" not in msg), "not ready within 1 s: `mini-pc-4` is joining")
        checked = self.ask(name="mini-pc-4", state="ready", _ansible_check_mode=True)
        self.assertEqual(checked["nodes"][0]["state"], "joining")

    def test_a_provisioner_that_is_away_is_asked_again_and_a_refusal_is_final(self):
        self.muster(f"[ -f {self.folder}/away ] && exec cat {self.folder}/status; touch {self.folder}/away; echo no answer >&2; exit 5")
        (self.folder / "status").write_text(STATUS)
        self.assertIn("nodes", self.ask(name="mini-pc-1", state="ready"))
        self.muster("echo 'error: no credential' >&2; exit 4")
        self.assertIn("error: no credential", self.ask(name="mini-pc-1", state="ready")["msg"])

    def test_wrong_and_missing_answers_are_named(self):
        for garbage in ["", "null", "[]", "{", '{"machines": 5}', '{"machines": [{"name": "x"}]}', "\x00\x01", "9" * 100_000]:
            with self.subTest(garbage[:20]):
                self.muster_says(garbage)
                self.assertIn("returned unexpected output", self.ask(state="ready")["msg"])
        self.muster("exec sleep 1000")
        self.assertIn("timed out", self.ask(state="ready", timeout=1)["msg"])
        (self.folder / "muster").unlink()
        self.assertIn("delegate_to: localhost", self.ask()["msg"])

    def test_every_state_can_be_waited_for(self):
        table = (REPO / "docs/commands.md").read_text().partition("| state | the machine |")[2].partition("\n\n")[0]
        self.muster_says(STATUS)
        wrong = self.ask(state="asleep")["msg"]
        self.assertEqual(set(re.findall(r"^\| `(\w+)`", table, re.MULTILINE)), set(re.search("one of: (.+), got", wrong)[1].split(", ")))
