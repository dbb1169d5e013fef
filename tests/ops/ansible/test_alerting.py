"""Tests the role `alerting` and the module `kubectl_apply` with the real kubectl and a stand-in for the API server."""

import base64
import json
import shutil
import unittest
from functools import partial
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

from tools import REPO, changes, cores, http_server, with_every_core

KINDS = {
    "v1": {"Namespace": "namespaces", "ConfigMap": "configmaps", "Secret": "secrets", "Service": "services"},
    "apps/v1": {"Deployment": "deployments"},
    "networking.k8s.io/v1": {"NetworkPolicy": "networkpolicies"},
}
PATHS = {version: f"/apis/{version}" for version in KINDS} | {"v1": "/api/v1"}
SECRET = "/api/v1/namespaces/alerting/secrets/alerting-webhooks"
POLICY = "/apis/networking.k8s.io/v1/namespaces/alerting/networkpolicies/alertmanager-ingress"
SENDER = {"ipBlock": {"cidr": "192.0.2.0/24"}}


def merged(old, patch):
    if not isinstance(patch, dict):
        return patch
    both = {**(old or {}), **{key: merged((old or {}).get(key), value) for key, value in patch.items()}}
    return {key: value for key, value in both.items() if value is not None}


class ApiServer:
    """Keeps objects, and refuses what belongs to a namespace that does not exist. Deployments run at once, or never."""

    def __init__(self, runs=True):
        self.objects = {}
        failed = {"type": "Progressing", "status": "False", "reason": "ProgressDeadlineExceeded"}
        counts = dict.fromkeys(("replicas", "updatedReplicas", "availableReplicas"), 1)
        self.status = counts if runs else {"conditions": [failed]}

    def answer(self, method, address, body):
        path = urlsplit(address).path
        if method == "GET":
            found = self.described(path) or self.objects.get(path) or self.listed(address)
            return (200, found) if found else not_found(f'"{path}" not found')
        if method == "POST":
            path = f"{path}/{body['metadata']['name']}"
            _, _, inside = path.partition("/namespaces/")
            namespace, _, rest = inside.partition("/")
            if rest and f"/api/v1/namespaces/{namespace}" not in self.objects:
                return not_found(f'namespaces "{namespace}" not found')
        changed = merged(self.objects.get(path), body)
        if "/deployments/" in path:
            changed["status"] = self.status
        if "dryRun" not in parse_qs(urlsplit(address).query):
            self.objects[path] = changed
        return 200, changed

    def listed(self, address):
        """The one object that `kubectl rollout status` watches."""
        path, query = urlsplit(address).path, parse_qs(urlsplit(address).query)
        if "fieldSelector" not in query or "watch" in query:
            return None
        found = self.objects[f"{path}/{query['fieldSelector'][0].removeprefix('metadata.name=')}"]
        return {"kind": "DeploymentList", "apiVersion": "apps/v1", "metadata": {"resourceVersion": "1"}, "items": [found]}

    def described(self, path):
        """Answers what kubectl asks first: which kinds there are, and that the server checks the fields."""
        if path == "/api":
            return {"kind": "APIVersions", "versions": ["v1"]}
        if path == "/apis":
            versions = {name.removesuffix("/v1"): {"groupVersion": name, "version": "v1"} for name in KINDS if name != "v1"}
            groups = [{"name": name, "versions": [version], "preferredVersion": version} for name, version in versions.items()]
            return {"kind": "APIGroupList", "groups": groups}
        if path == "/openapi/v2":
            return OPENAPI_V2
        if path == "/openapi/v3":
            return {"paths": {place[1:]: {"serverRelativeURL": f"/openapi/v3{place}"} for place in PATHS.values()}}
        for version, place in PATHS.items():
            if path == place:
                resources = [
                    {"name": name, "kind": kind, "namespaced": kind != "Namespace", "verbs": ["get", "create", "patch"]}
                    for kind, name in KINDS[version].items()
                ]
                return {"kind": "APIResourceList", "groupVersion": version, "resources": resources}
            if path == f"/openapi/v3{place}":
                group, _, number = version.rpartition("/")
                parameters = [{"name": name, "in": "query"} for name in ("dryRun", "fieldValidation")]
                return {"openapi": "3.0.0", "paths": {
                    f"/{kind}": {"patch": {
                        "x-kubernetes-group-version-kind": {"group": group, "version": number, "kind": kind},
                        "parameters": parameters,
                    }} for kind in KINDS[version]
                }}
        return None


def protobuf(data, *fields):
    """A message with `data` in its first field, or in the next field of the message there, and so on."""
    for number in reversed(fields):
        data = bytes([number << 3 | 2, len(data) & 127 | 128, len(data) >> 7]) + data
    return data


# The same for old versions of kubectl: for each kind, a path with a PATCH that knows `dryRun`.
OPENAPI_V2 = b"".join(
    protobuf(
        protobuf(b"dryRun", 8, 1, 2, 3, 4)
        + protobuf(
            protobuf(b"x-kubernetes-group-version-kind", 1)
            + protobuf(json.dumps({"group": version.rpartition("/")[0], "version": "v1", "kind": kind}).encode(), 2, 2),
            13,
        ),
        8, 2, 2, 8,
    )
    for version, kinds in KINDS.items() for kind in kinds
)


def not_found(message):
    return 404, {"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "NotFound", "code": 404, "message": message}


KUBECONFIG = """
clusters: [{{name: test, cluster: {{server: {}}}}}]
contexts: [{{name: test, context: {{cluster: test}}}}]
current-context: test
"""
# Each inventory host is localhost, so the role runs once for each.
RUNS = """
- hosts: all
  connection: local
  gather_facts: false
  serial: 1
  vars:
    alerting_slack_webhook: "https://hooks.slack.com/services/{{ 'old' if inventory_hostname == 'first' else 'new' }}-T0KEN"
    alerting_discord_webhook: "{{ 'https://discord.com/api/webhooks/T0KEN' if inventory_hostname == 'first' else '' }}"
    alerting_victoria_metrics: http://vm.monitoring:8428
  roles: [muster.cluster.alerting]
"""

MISSING = """
- hosts: all
  connection: local
  gather_facts: false
  vars:
    alerting_slack_webhook: "{{ '' if inventory_hostname == 'webhook' else 'https://hooks.slack.com/services/x' }}"
    alerting_manifests: "{{ '/nowhere' if inventory_hostname == 'manifests' else folder }}"
  roles: [muster.cluster.alerting]
"""


class Alerting(unittest.TestCase):
    @with_every_core
    def test_it_applies_what_it_says_and_a_second_run_changes_nothing(self, core):
        cluster = ApiServer()
        with http_server(cluster.answer) as address:
            kubeconfig = core.file("kubeconfig", KUBECONFIG.format(address))
            play = partial(core.run, "ansible-playbook", "--diff", "-vvv", KUBECONFIG=kubeconfig)

            webhook = "alerting_slack_webhook=https://hooks.slack.com/services/T0KEN"
            said = play("muster.cluster.alerting", "--check", "-e", webhook)[1]
            self.assertEqual(changes(said), {"localhost": 2}, said)
            self.assertIn("kind: Deployment", said)
            self.assertEqual(cluster.objects, {})

            said = play("-i", "first,other_webhook,again", "-e", json.dumps({"alerting_senders": [SENDER]}), core.file("runs.yml", RUNS))[1]
            self.assertEqual(changes(said), {"first": 2, "other_webhook": 1, "again": 0}, said)
            self.assertNotIn("T0KEN", said)
            self.assertNotIn(base64.b64encode(b"https://hooks")[:12].decode(), said)

        webhooks = {key: base64.b64decode(value) for key, value in cluster.objects[SECRET]["data"].items()}
        self.assertEqual(webhooks, {"slack": b"https://hooks.slack.com/services/new-T0KEN"})
        urls = [o["data"]["url"] for path, o in cluster.objects.items() if "/configmaps/victoria-metrics" in path]
        self.assertEqual(urls, ["http://vm.monitoring:8428"])
        self.assertEqual(cluster.objects[POLICY]["spec"]["ingress"], [{"from": [{"podSelector": {}}, SENDER]}])

    def test_the_old_kubectl_of_debian_12_applies_all_and_sees_pods_that_do_not_run(self):
        core = cores()[0]
        folder = Path(core.home.name, "debian12")
        folder.mkdir()
        (folder / "kubectl").symlink_to(shutil.which("kubectl-1.20"))
        cluster = ApiServer(runs=False)
        with http_server(cluster.answer) as address:
            code, said = core.run(
                "ansible-playbook", "-i", "first,", core.file("old.yml", RUNS),
                KUBECONFIG=core.file("old", KUBECONFIG.format(address)), PATH=f"{folder}:{core.env['PATH']}",
            )
        self.assertIn(SECRET, cluster.objects, said)
        self.assertEqual((code, said.count("exceeded its progress deadline") > 0), (2, True), said)

    def test_what_is_missing_is_named(self):
        core = cores()[0]
        arguments = ["-i", "webhook,manifests,cluster", core.file("missing.yml", MISSING), "-e", f"folder={REPO}/images/addons/alerting"]
        code, said = core.run("ansible-playbook", *arguments, KUBECONFIG="/dev/null")
        self.assertEqual(code, 2)
        for reason in [
            "Set alerting_slack_webhook or alerting_discord_webhook",
            "There is no kustomization.yaml in /nowhere",
            "`kubectl get nodes` must work",
        ]:
            self.assertIn(reason, said)
