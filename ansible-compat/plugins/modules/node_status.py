#!/usr/bin/python
# SPDX-License-Identifier: Apache-2.0
"""Asks `muster status`, once or until nodes have a state."""

from __future__ import annotations

DOCUMENTATION = r"""
module: node_status
short_description: Shows the state of Muster's nodes, or waits for a state
version_added: 1.0.0
description:
  - Runs C(muster status) and returns all nodes or one. It changes nothing.
  - Run it where C(muster) is installed, usually with C(delegate_to) set to C(localhost).
options:
  name:
    description: The name of the node. Defaults to all nodes.
    type: str
  state:
    description: Wait until the node, or every node, has this state. In check mode the module does not wait.
    type: str
    choices: [unseen, starting, silent, netbooted, waiting, installing, booting, installed, joining, ready, degraded, failed]
  timeout:
    description: How many seconds to wait for I(state).
    type: int
    default: 300
author:
  - The Muster authors
"""

EXAMPLES = r"""
- name: Wait until the node is back
  muster.cluster.node_status:
    name: mini-pc-1
    state: ready
    timeout: 900
  delegate_to: localhost

- name: Get the state of all nodes
  muster.cluster.node_status:
  delegate_to: localhost
  register: status

- name: Show those that are not ready
  ansible.builtin.debug:
    msg: "{{ status.nodes | rejectattr('state', 'equalto', 'ready') | map(attribute='name') }}"
"""

RETURN = r"""
nodes:
  description: The nodes, each as in C(machines) of C(muster status -o json).
  returned: when muster responded
  type: list
  elements: dict
  sample: [{"name": "mini-pc-1", "role": "server", "state": "ready", "reasons": []}]
"""

import json
import subprocess
import time

from ansible.module_utils.basic import AnsibleModule

# Exit codes of `muster` after which it may help to ask again: "failed" and "no answer in time".
PASSING = (1, 5)
# For an answer when no state is waited for. `muster` itself gives up much earlier.
PATIENCE_S = 30


def ask(module, muster, seconds):
    """All nodes, or why there is no answer yet. Ends the module if asking again would not help."""
    command = [muster, "status", "-o", "json"]
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=seconds)
    except subprocess.TimeoutExpired:
        return None, "`muster status` timed out"
    if done.returncode:
        said = done.stderr.decode(errors="replace").strip() or "exit code %d" % done.returncode
        if done.returncode not in PASSING:
            module.fail_json(msg="`muster status` failed: %s" % said)
        return None, said
    try:
        nodes = json.loads(done.stdout)["machines"]
        if all(isinstance(node["name"], str) and isinstance(node["state"], str) for node in nodes):
            return nodes, None
    except (ValueError, KeyError, TypeError):
        pass
    module.fail_json(msg="`muster status -o json` returned unexpected output: %r" % done.stdout[:200])


def chosen(module, nodes, name):
    """The node with this name, or all."""
    found = [node for node in nodes if name in (None, node["name"])]
    if not found and name is not None:
        names = ", ".join(node["name"] for node in nodes) or "none"
        module.fail_json(msg="there is no node `%s` in cluster.toml; known nodes: %s" % (name, names))
    return found


def main():
    module = AnsibleModule(
        argument_spec=dict(
            name=dict(type="str"),
            state=dict(
                type="str",
                choices=[
                    "unseen", "starting", "silent", "netbooted", "waiting", "installing", "booting", "installed", "joining",
                    "ready", "degraded", "failed",
                ],
            ),
            timeout=dict(type="int", default=300),
        ),
        supports_check_mode=True,
    )
    muster = module.get_bin_path("muster")
    if not muster:
        module.fail_json(msg="`muster` is not installed on this host; `delegate_to: localhost` runs the task on the control node")

    state = None if module.check_mode else module.params["state"]
    timeout = module.params["timeout"] if state else PATIENCE_S
    end = time.monotonic() + timeout
    while True:
        nodes, why = ask(module, muster, max(end - time.monotonic(), 1))
        if nodes is not None:
            nodes = chosen(module, nodes, module.params["name"])
            others = [node for node in nodes if state not in (None, node["state"])]
            if not others:
                module.exit_json(changed=False, nodes=nodes)
            why = ", ".join("`%s` is %s" % (node["name"], node["state"]) for node in others)
        if not state:
            module.fail_json(msg=why)
        if time.monotonic() + 1 > end:
            module.fail_json(msg="not %s within %d s: %s" % (state, timeout, why), nodes=nodes or [])
        time.sleep(1)


if __name__ == "__main__":
    main()
