"""Tests the role sandbox_images with Debian's registry and containerd. Only kubectl is a stand-in."""

import json
import re
import subprocess
import sys
import unittest
from contextlib import ExitStack
from pathlib import Path

from kubectl import pod
from shared import REPO, ROLE, node, registry, run, temporary_folder, with_every_ansible

PLAYBOOK = REPO / "ansible-compat/playbooks/sandbox_images.yml"
DEPLOYED = "localhost/sandbox/tool:deployed"
# In seconds. Pods with a working image are ready long before, also on a busy host.
PLENTY = 300


def setUpModule():
    print("sandbox images: kubectl, API server and kubelet are a stand-in", file=sys.stderr)


class Cluster:
    """Two nodes with two pods each, which use the deployed image `old`."""

    def __init__(self, ansible, stack):
        self.ansible = ansible
        self.folder = stack.enter_context(temporary_folder())
        self.registry = stack.enter_context(registry(self.folder))
        self.nodes = {name: stack.enter_context(node(self.folder, name)) for name in ("one", "two")}
        self.old = self.registry.push("tool", "old")["digest"]
        for each in self.nodes.values():
            each.run("tag", self.pull(each, self.old), DEPLOYED)
        self.file = self.folder / "state.json"
        self.write(
            nodes={name: node.ctr for name, node in self.nodes.items()},
            pods=[pod(f"{node}-{number}", node, DEPLOYED) for node in self.nodes for number in (1, 2)]
            + [pod("task", "one", DEPLOYED, restart="Never"), pod("other", "one", "docker.io/library/other:1")],
            broken=[],
            crashing=[],
            restarts=[],
        )
        hosts = {
            name: {
                "ansible_connection": "local",
                "ansible_python_interpreter": sys.executable,
                "sandbox_images_ctr": node.ctr,
                "sandbox_images_pull": f"{node.ctr} images pull --plain-http",
            }
            for name, node in self.nodes.items()
        }
        variables = {
            "sandbox_images_lock": f"{self.folder}/lock.json",
            "sandbox_images_kubectl": f"{sys.executable} {Path(__file__).parent}/kubectl.py {self.file}",
            "sandbox_images_kubectl_host": "one",
            "sandbox_images_timeout": PLENTY,
            "sandbox_images_steady": 0.1,
        }
        inventory = {"muster": {"hosts": hosts, "vars": variables}}
        (self.folder / "inventory.json").write_text(json.dumps(inventory))

    def pull(self, node, digest):
        image = f"{self.registry.address}/tool@{digest}"
        node.run("pull", "--plain-http", image)
        return image

    def write(self, **changes):
        state = json.loads(self.file.read_text()) if self.file.exists() else {}
        self.file.write_text(json.dumps({**state, **changes}))

    def pods(self):
        return json.loads(self.file.read_text())["pods"]

    def restarts(self):
        """The pods that were restarted since the last call, in order."""
        restarts = json.loads(self.file.read_text())["restarts"]
        self.write(restarts=[])
        return restarts

    def push(self, text):
        """Locks a new image, as the workflow does."""
        entry = self.registry.push("tool", text)
        (self.folder / "lock.json").write_text(json.dumps({"tool": entry}))
        return entry["digest"]

    def run(self, *options):
        """Exit status, all output and the number of changes."""
        code, output = run(self.ansible, "-i", self.folder / "inventory.json", PLAYBOOK, *options, folder=self.folder)
        return code, output, sum(map(int, re.findall(r"changed=(\d+)", output)))

    def deployed(self):
        return [node.images().get(DEPLOYED) for node in self.nodes.values()]


class Pods(unittest.TestCase):
    """pods.py alone, on node one."""

    def setUp(self):
        stack = ExitStack()
        self.addCleanup(stack.close)
        self.cluster = Cluster(None, stack)
        self.digest = self.cluster.push("new")
        self.new = self.cluster.pull(self.cluster.nodes["one"], self.digest)

    def run_pods(self, node="one", timeout=PLENTY):
        """Exit status, output and the pods that were restarted."""
        kubectl = [sys.executable, Path(__file__).parent / "kubectl.py", self.cluster.file]
        done = subprocess.run(
            [sys.executable, ROLE / "files/pods.py", node, DEPLOYED, self.new, str(timeout), "0.1", *kubectl],
            stdout=subprocess.PIPE, text=True,
        )
        return done.returncode, done.stdout, self.cluster.restarts()

    def images(self):
        return {pod["metadata"]["name"]: pod["spec"]["containers"][0]["image"] for pod in self.cluster.pods()}

    def test_an_interrupted_run_goes_on(self):
        """One pod has the new image already."""
        pods = self.cluster.pods()
        pods[1]["spec"]["containers"][0]["image"] = self.new
        self.cluster.write(pods=pods)
        self.assertEqual(self.run_pods(), (0, "restarted with the new image: 2 containers\n", ["one-1"]))

    def test_an_interrupted_run_of_a_broken_image_is_taken_back(self):
        pods = self.cluster.pods()
        pods[1]["spec"]["containers"][0]["image"] = self.new
        pods[1]["status"]["containerStatuses"][0]["ready"] = False
        self.cluster.write(pods=pods, broken=[self.digest])
        code, output, _ = self.run_pods(timeout=4)
        self.assertEqual((code, self.images()["one-1"], self.images()["one-2"]), (3, DEPLOYED, DEPLOYED), output)

    def test_a_container_that_ends_soon_after_each_start_is_not_ready(self):
        self.cluster.write(crashing=[self.digest])
        code, output, restarts = self.run_pods(timeout=4)
        self.assertEqual((code, restarts), (3, ["one-1", "one-1"]), output)

    def test_nobody_waits_for_a_pod_that_was_not_ready_before(self):
        pods = self.cluster.pods()
        pods[0]["status"]["containerStatuses"][0]["ready"] = False
        pods[0]["stuck"] = True
        self.cluster.write(pods=pods)
        self.assertEqual(self.run_pods()[::2], (0, ["one-2", "one-1"]))

    def test_a_wrong_name_is_no_node_without_pods(self):
        code, output, restarts = self.run_pods("192.0.2.1")
        self.assertEqual((code, restarts), (1, []))
        self.assertIn('nodes "192.0.2.1" not found', output)


class Role(unittest.TestCase):
    def test_images_reach_the_nodes_and_broken_ones_are_taken_back(self):
        def test(ansible):
            with ExitStack() as stack:
                deploy(Cluster(ansible, stack))

        def deploy(cluster):
            old, new = cluster.old, cluster.push("new")
            self.assertEqual(cluster.deployed(), [old, old])
            code, output, _ = cluster.run()
            self.assertEqual((code, cluster.deployed()), (0, [new, new]), output)
            self.assertEqual(cluster.restarts(), ["one-1", "one-2", "two-1", "two-2"])
            code, output, changes = cluster.run()
            self.assertEqual((code, changes, cluster.restarts()), (0, 0, []), output)

            broken = cluster.push("broken")
            cluster.write(broken=[broken])
            code, output, _ = cluster.run("-e", "sandbox_images_timeout=30")
            self.assertEqual((code, cluster.deployed()), (2, [new, new]), output)
            # One pod tries it. The others and the second node never see it.
            self.assertEqual(cluster.restarts(), ["one-1", "one-1"])
            self.assertNotIn(broken, cluster.nodes["two"].images().values())
            for fact in (f"/tool@{broken} on one", "sandbox/one-1", "CrashLoopBackOff, exit code 127"):
                self.assertIn(fact, output)
            code, output, changes = cluster.run()
            self.assertEqual((code, changes, cluster.restarts()), (2, 0, []), output)
            self.assertIn("already failed on one", output)

            cluster.push("better")
            code, output, changes = cluster.run("--check")
            self.assertEqual((code, changes, cluster.deployed(), cluster.restarts()), (0, 2, [new, new], []), output)

        with_every_ansible(test)

    def test_kubectl_runs_on_a_server_that_is_ready(self):
        def test(ansible):
            with temporary_folder() as folder:
                for ready, chosen in ((["two", "worker"], "two"), ([], "one")):
                    groups = {"server": ["one", "two"], "state_ready": ready}
                    inventory = {name: {"hosts": dict.fromkeys(hosts)} for name, hosts in groups.items()}
                    (folder / "inventory.json").write_text(json.dumps(inventory))
                    _, output = run(
                        ansible.with_name("ansible"), "one", "-i", folder / "inventory.json", "-e", f"@{ROLE}/defaults/main.yml",
                        "-m", "ansible.builtin.debug", "-a", "var=sandbox_images_kubectl_host", folder=folder,
                    )
                    self.assertIn(f'"sandbox_images_kubectl_host": "{chosen}"', output)

        with_every_ansible(test)

    def test_a_node_that_refuses_the_login_is_not_taken_for_one_that_is_off(self):
        answers = {"off": "ssh: connect to host off port 22: No route to host", "locked": "root@locked: Permission denied (publickey)."}

        def test(ansible):
            with temporary_folder() as folder:
                hosts = {}
                for name, answer in answers.items():
                    ssh = folder / f"ssh-{name}"
                    # On a busy host, ssh closes its input a moment before it ends.
                    ssh.write_text(f"#!/bin/sh\nexec <&-\nsleep 0.1\necho '{answer}' >&2\nexit 255\n")
                    ssh.chmod(0o755)
                    hosts[name] = {"ansible_ssh_executable": str(ssh)}
                (folder / "lock.json").write_text('{"tool": {"image": "x/tool", "digest": "sha256:0"}}')
                variables = {"sandbox_images_lock": f"{folder}/lock.json", "sandbox_images_kubectl_host": "off"}
                (folder / "inventory.json").write_text(json.dumps({"muster": {"hosts": hosts, "vars": variables}}))
                code, output = run(ansible, "-i", folder / "inventory.json", PLAYBOOK, folder=folder)
                self.assertEqual(code, 2, output)
                self.assertIn("locked was skipped", output)
                self.assertNotIn("off was skipped", output)

        with_every_ansible(test)
