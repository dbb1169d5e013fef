"""Tests what `kubectl apply -k` installs, which receiver gets which alert, and the scrape configuration."""

import json
import tempfile
import unittest
from pathlib import Path

import table
import yaml
from tools import alertmanager, run

NOTIFY = str(table.ADDON / "notify.yaml")


def rendered():
    code, output = run("kubectl", "kustomize", str(table.ADDON))
    assert code == 0, output
    return list(yaml.safe_load_all(output))


class Config(unittest.TestCase):
    def test_every_rule_file_is_installed(self):
        maps = [o for o in rendered() if o["kind"] == "ConfigMap" and o["metadata"]["name"].startswith("rules-")]
        self.assertEqual([sorted(m["data"]) for m in maps], [[file.name for file in table.RULES]])

    def test_the_dashboard_is_installed_where_grafana_looks(self):
        [found] = [o for o in rendered() if o["metadata"].get("labels", {}).get("grafana_dashboard") == "1"]
        self.assertEqual(json.loads(found["data"]["muster-dashboard.json"])["uid"], "muster")

    def test_pods_are_pinned_small_and_without_rights(self):
        objects = rendered()
        # Only `muster alerts enable` installs these two.
        for name in "victoria-metrics", "kube-state-metrics":
            objects += yaml.safe_load_all((table.ADDON / f"{name}.yaml").read_text())
        pods = [o["spec"]["template"]["spec"] for o in objects if o["kind"] == "Deployment"]
        self.assertEqual(len(pods), 4)
        chart = yaml.safe_load((table.ADDON / "kube-state-metrics.values.yaml").read_text())
        for pod in [*pods, chart]:
            self.assertEqual([toleration["tolerationSeconds"] for toleration in pod["tolerations"]], [30, 30])
        for pod in pods:
            [container] = pod["containers"]
            with self.subTest(container["name"]):
                self.assertRegex(container["image"], r":v\d+\.\d+\.\d+@sha256:[0-9a-f]{64}$")
                self.assertEqual(set(container["resources"]["requests"]), {"cpu", "memory"})
                self.assertTrue(pod["securityContext"]["runAsNonRoot"])
                self.assertTrue(container["securityContext"]["readOnlyRootFilesystem"])
                self.assertEqual(container["securityContext"]["capabilities"], {"drop": ["ALL"]})

    def test_another_victoria_metrics_is_one_setting(self):
        with tempfile.TemporaryDirectory(dir=table.ADDON.parent) as folder:
            Path(folder, "kustomization.yaml").write_text(json.dumps({
                "resources": ["../alerting"],
                "configMapGenerator": [{
                    "name": "victoria-metrics", "namespace": "alerting", "behavior": "merge", "literals": ["url=http://vm.example:8428"],
                }],
            }))
            code, output = run("kubectl", "kustomize", folder)
        self.assertEqual(code, 0, output)
        self.assertIn("url: http://vm.example:8428\n", output)

    def test_alertmanager_accepts_its_configuration(self):
        code, output = run(*alertmanager("amtool"), "check-config", NOTIFY)
        self.assertEqual(code, 0, output)

    def test_each_alert_goes_to_its_receiver(self):
        special = {"KataDeployRestarting": "nobody", "Watchdog": "heartbeat"}
        for name, rule in table.alerts().items():
            labels = [f"{key}={value}" for key, value in rule["labels"].items()]
            command = ["config", "routes", "test", f"--config.file={NOTIFY}", f"alertname={name}", *labels]
            with self.subTest(name):
                code, output = run(*alertmanager("amtool"), *command)
                # Some versions print a warning first.
                self.assertEqual((code, output.splitlines()[-1]), (0, special.get(name, "chat")), output)
        [nobody] = [r for r in yaml.safe_load(Path(NOTIFY).read_text())["receivers"] if r["name"] == "nobody"]
        self.assertEqual(nobody, {"name": "nobody"}, "this receiver has no destination")

    def test_the_scrape_configuration_is_valid(self):
        # vmagent opens the CA's file, which exists only in a pod.
        text = (table.ADDON / "scrape.yaml").read_text()
        self.assertNotIn("insecure_skip_verify", text, "whoever takes a node's address would get the token")
        copy = self.enterContext(tempfile.NamedTemporaryFile("w"))
        copy.write(text.replace("/var/run/secrets/kubernetes.io/serviceaccount/ca.crt", "/etc/ssl/certs/ca-certificates.crt"))
        copy.flush()
        file = copy.name
        vmagent = ["vmagent", "-dryRun", "-promscrape.config.strictParse", f"-promscrape.config={file}", "-remoteWrite.url=http://127.0.0.1"]
        for command in [vmagent, ["promtool", "check", "config", "--syntax-only", file]]:
            with self.subTest(command[0]):
                code, output = run(*command)
                self.assertEqual(code, 0, output)


if __name__ == "__main__":
    unittest.main()
