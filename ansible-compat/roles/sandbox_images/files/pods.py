#!/usr/bin/env python3
"""Updates the pods of one node to a new image, one pod first, and rolls back if they do not become ready.

pods.py NODE DEPLOYED NEW TIMEOUT STEADY KUBECTL...

DEPLOYED is the name that pods ask for, NEW is IMAGE@DIGEST. STEADY is how long a container must stay ready, in seconds
like TIMEOUT. Exit code 3: the image does not work here, and stdout says why. After any other failure run it again.

When the image of a pod's container changes, kubelet restarts the container and leaves the pod where it is.
So the pods show whether this node can run the image. Deleted pods might start again on another node.
"""

import json
import subprocess
import sys
import time
from collections import namedtuple

Use = namedtuple("Use", "namespace pod container key image id ready reason")


class NotReady(Exception):
    pass


def uses(pods, deployed, new):
    """The containers with this image, whatever its digest."""
    repository = new.partition("@")[0]
    found = []
    for pod in pods:
        meta, spec, status = pod["metadata"], pod["spec"], pod["status"]
        # A sandbox that runs one task would begin it again: it keeps the image that it has.
        if spec["restartPolicy"] != "Always" or "deletionTimestamp" in meta or status["phase"] == "Failed":
            continue
        states = {state["name"]: state for state in status.get("containerStatuses", [])}
        for container in spec["containers"]:
            name, image = container["name"], container["image"]
            if image == deployed or image.startswith(repository + "@"):
                state = states.get(name, {})
                found.append(Use(
                    meta["namespace"], meta["name"], name, (meta["uid"], name), image,
                    state.get("containerID"), state.get("ready", False), reason(state),
                ))
    return found


def reason(state):
    """Why a container is not ready, in Kubernetes' words."""
    now = state.get("state", {})
    if "running" in now:
        return "it runs, but does not become or stay ready"
    stopped = now.get("waiting") or now.get("terminated") or {}
    last = state.get("lastState", {}).get("terminated", {})
    code = f"exit code {last['exitCode']}" if "exitCode" in last else None
    return ", ".join(word for word in (stopped.get("reason"), stopped.get("message"), code) if word) or "not started"


class Node:
    def __init__(self, name, deployed, new, kubectl):
        self.name, self.deployed, self.new, self.kubectl = name, deployed, new, kubectl

    def run(self, *arguments):
        done = subprocess.run([*self.kubectl, *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        # A pod may end at any moment.
        if done.returncode != 0 and not (arguments[0] == "set" and "(NotFound)" in done.stderr):
            raise OSError(f"kubectl {' '.join(arguments)}: {done.stderr.strip()}")
        return done.stdout

    def uses(self):
        here = f"spec.nodeName={self.name}"
        pods = self.run("get", "pods", "--all-namespaces", "--field-selector", here, "--output", "json")
        return uses(json.loads(pods)["items"], self.deployed, self.new)

    def set_image(self, use, image):
        self.run("set", "image", f"pod/{use.pod}", f"{use.container}={image}", "--namespace", use.namespace)

    def wait(self, wanted, timeout, steady):
        """Until all of them are ready, and stay so without a restart."""
        deadline = time.monotonic() + timeout
        since: dict = {}
        while True:
            now = time.monotonic()
            present = {use.key: use for use in self.uses()}
            # A pod that is gone says nothing about the image.
            pairs = [(old, present[old.key]) for old in wanted if old.key in present]
            # Until kubelet has seen the new image, the old container is there, and ready.
            ready = [use.id for old, use in pairs if use.ready and (use.id != old.id or old.image == self.new)]
            since = {container: since.get(container, now) for container in ready}
            late = [use for _, use in pairs if use.id not in since or now - since[use.id] < steady]
            if not late:
                return
            for use in late:
                if since.get(use.id, now) > deadline:
                    raise NotReady(f"pod {use.namespace}/{use.pod}, container {use.container}: {use.reason}")
            time.sleep(steady / 10)


def main(name, deployed, new, timeout, steady, *kubectl):
    node = Node(name, deployed, new, kubectl)
    # A wrong name would look like a node without pods, a sick node like a broken image.
    node.run("wait", f"node/{name}", "--for=condition=Ready", "--timeout=30s")
    users = node.uses()
    # Those of a run that was interrupted.
    begun = [use for use in users if use.image == new]
    others = sorted((use for use in users if use.image != new), key=lambda use: not use.ready)
    given = []
    try:
        for batch in (begun + others[:1], others[1:]):
            for use in batch:
                given.append(use)
                if use.image != new:
                    node.set_image(use, new)
            # A pod that was not ready with the old image may have other reasons.
            node.wait([use for use in batch if use.ready or use.image == new], float(timeout), float(steady))
    except NotReady as problem:
        for use in given:
            node.set_image(use, deployed)
        print(f"{problem}. The pods were rolled back to the old image.")
        return 3
    print(f"restarted with the new image: {len(users)} containers")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(*sys.argv[1:]))
    except OSError as error:
        print(error)
        sys.exit(1)
