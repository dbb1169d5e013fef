"""Tests the inventory from `muster`. Texts that come from machines must never run as a template."""

import json
import os
import random
import re
import subprocess
import unittest
from pathlib import Path

from tools import COLLECTION, REPO, with_every_core

SCRIPT = str(COLLECTION / "inventory/muster")
PIECES = [
    "{{ lookup('pipe', 'touch {owned}') }}", "{% for x in range(9) %}", "{% raw %}", "{# ", "{{", "}}", "%}", "{{ 6 * 7 }}",
    "'", '"', "\\", "\\n", "\n", "\r", "\t", " ", "$(touch {owned})", "`touch {owned}`", "; touch {owned} #", "../", "\0",
    "\u202e", "é", "日本", "\U0001f4a5", "\ufeff", "null", "True", "- a: b", "!vault |", "$ANSIBLE_VAULT;1.1;AES256",
    '{"__ansible_unsafe": "x"}', "{'a': 1}", "[1]", "x" * 20_000,
]
SHOW = """
- hosts: all
  gather_facts: false
  tasks:
    - ansible.builtin.copy:
        content: "{{ [ansible_host, muster_reasons, muster_key, groups.k3s_cluster, control | int] | to_json }}"
        dest: "{{ folder }}/{{ inventory_hostname }}"
"""

# Runs the command here, but like a node that Muster has installed: root's home directory is read-only.
SSH = """#!/bin/sh
for command; do :; done
HOME=/root exec unshare --mount --propagation private sh -c 'mount -t tmpfs -o ro tmpfs /root && exec sh -c "$0"' "$command"
"""


def hostile(owned):
    """Texts that would run something as a template or in a shell: each piece alone, and random mixtures."""
    dice = random.Random(5)
    mixed = ["".join(dice.choices(PIECES, k=dice.randint(2, 6))) for _ in range(200 - len(PIECES))]
    return [text.replace("{owned}", owned) for text in PIECES + mixed]


def answer(machines):
    """Answers as `muster inventory --list` does."""
    groups = {"muster": list(machines), "server": ["one"], "agent": ["two"], "role_server": ["one"], "state_ready": ["two"]}
    return json.dumps({
        **{name: {"hosts": hosts} for name, hosts in groups.items()},
        "k3s_cluster": {"children": ["server", "agent"]},
        "_meta": {"hostvars": machines},
    })


class Inventory(unittest.TestCase):
    @with_every_core
    def test_hostile_strings_arrive_literally(self, core):
        owned = f"{core.home.name}/owned"
        texts = hostile(owned)
        marked = [{"__ansible_unsafe": text} for text in texts]
        machines = {
            name: {
                "ansible_connection": "local", "ansible_user": "root", "ansible_host": marked[number],
                "muster_reasons": marked, "muster_key": None,
                # The only string without a mark. It becomes 42, which proves that templates in such strings run.
                "control": "{{ 6 * 7 }}",
            }
            for number, name in enumerate(["one", "two"])
        }
        core.file("answer", answer(machines))
        muster = Path(core.file("muster", f'#!/bin/sh\n[ "$*" = "inventory --list" ] && exec cat {core.home.name}/answer\n'))
        muster.chmod(0o755)
        path = f"{muster.parent}:{core.env['PATH']}"

        code, said = core.run("ansible-playbook", "-i", SCRIPT, core.file("show.yml", SHOW), "-e", f"folder={muster.parent}", PATH=path)
        self.assertEqual(code, 0, said)
        for number, name in enumerate(machines):
            shown = json.loads((muster.parent / name).read_text())
            self.assertEqual(shown, [texts[number], texts, None, ["one", "two"], 42])
        self.assertFalse(os.path.exists(owned))

    @with_every_core
    def test_ansible_can_work_on_a_node_whose_home_folder_is_read_only(self, core):
        ssh = Path(core.file("ssh", SSH))
        ssh.chmod(0o755)
        settings = f"ansible_ssh_executable={ssh} ansible_ssh_transfer_method=piped"

        def ping(*more):
            command = ["ansible", "all", "-i", "node,", "-m", "ansible.builtin.ping", "-e", settings, *more]
            return core.run(*command, ANSIBLE_PIPELINING="0")

        self.assertIn("Failed to create temporary directory", ping()[1])
        source = (REPO / "provisioner/src/cli/commands/inspect/inventory.rs").read_text()
        code, said = ping("-e", re.search('"ansible_remote_tmp": "(.+?)"', source).expand(r"ansible_remote_tmp=\1"))
        self.assertEqual(code, 0, said)

    def test_a_missing_muster_is_named(self):
        done = subprocess.run(["/bin/sh", SCRIPT, "--list"], env={"PATH": "/nowhere"}, capture_output=True, text=True)
        self.assertEqual(done.returncode, 1)
        self.assertIn("muster is not installed here", done.stderr)
